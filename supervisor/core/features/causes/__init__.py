"""Records why a job exists: a schedule and its time, a `gather`, a failed job, or the job that called `enqueue`.

    1. The function that creates the job adds a row to `cause`.                 sql/recording.sql
    2. A job that the queue itself creates also gets a seed in a header.         sql/seeds.sql
    3. A worker derives the job's idempotency keys from that seed.               workflows/journal/keys.py
    4. Commands and pages show a job's cause and its descendants.                sql/family.sql, queries.py

A seed depends on no id or time of the new job. So a restored database that creates it again gives it the same keys.

Always true: two jobs that both exist never have the same seed, and a job keeps the keys that it was stored with. A job
without a cause has no row.

Elsewhere: how a running job names itself to `enqueue` (core/client/inheriting.py).
"""
