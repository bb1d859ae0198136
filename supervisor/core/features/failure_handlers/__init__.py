"""Failure handlers and compensation: `when_dead=`, `on_failure=` and `job.undo`.

A *follow-up* is the job that runs the `when_dead` handler of a dead or cancelled job. The database enqueues it, so most
of this feature is in sql/. Start with sql/when_dead.sql.

    model.py     what a worker declares about the failure handlers of each kind
    queries.py   the statements of `job.undo`, of held compensations (sql/held.sql), and of tests without a worker

Always true: a follow-up is enqueued in the transaction that marks its job as dead or cancelled. Nothing in that job's
data can make the enqueue fail.

Elsewhere: the guide (docs/sagas.md); the handler's argument `Ended` (model/ended.py); running compensations
(workflows/calls/undo.py).
"""
