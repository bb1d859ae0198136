"""Jobs that wait for prerequisite jobs (`after=`), and batches with a callback job (`enqueue_batch`).

The database does all of it, so this feature has only sql/. Start with sql/prerequisites.sql.

Always true: a job waits for its prerequisites before it waits for any of its keys.

Elsewhere: how a job is blocked and admitted (core/features/keys/sql/gates.sql); enqueueing (core/client/enqueueing.py).
"""
