"""Schedules: jobs that are enqueued by a cron expression or at an interval. A *tick* is one scheduled time.

    1. A handler declares a schedule, or an application adds one.                core/model/cron.py, api.py
    2. Each supervisor computes the next tick of the schedules.                  timetable.py, intervals.py
    3. When a tick is due, one of the supervisors enqueues its job.              parent.py, sql/

pitfalls.py warns about valid schedules that are probably mistakes. skipping.py skips due runs after a restore, and
backfill.py enqueues runs for past ticks. api.py and backfill.py are public as `supervisor.schedules`.

Always true: one statement enqueues the job and advances the schedule, so a tick fires at most once. There is no leader,
and only the database's clock decides whether a tick is due.

Elsewhere: the guide (docs/cron.md); the commands (tools/cli/schedules.py).
"""
