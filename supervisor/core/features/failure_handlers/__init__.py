"""Failure handlers and compensation: `when_dead=`, `on_failure=` and `job.undo`.

The database enqueues the jobs of failure handlers, so most of this feature is in sql/. Start with sql/when_dead.sql.
In stored names, `follow_up` means the job of `when_dead`, and `alert` that of `on_failure`.

    model.py     what a worker declares about the failure handlers of each kind
    queries.py   the statements of `job.undo`, of held compensations (sql/held.sql), and of tests without a worker

Always true: a `when_dead` job is enqueued in the transaction that makes a job dead or cancelled. Nothing in the failed
job's data can make the enqueue fail.

Elsewhere: the guide (docs/sagas.md); the handler's argument `Ended` (core/model/ended.py); running compensations
(workflows/calls/undo.py).
"""
