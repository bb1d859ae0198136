"""Brings a job to an end with a worker's statements."""

from supervisor import reschedule_jobs
from tests.support.database import Database
from tests.support.queue import Holder, settle


def finished(db: Database, job_id: int, value: str) -> None:
    """Let the only queued job fail once, and then end with a step and a result, both the JSON text *value*."""
    worker = Holder(db)
    settle(worker.conn, worker.session, worker.claim().jobs, "failed", error="ValueError: odd")
    assert reschedule_jobs(worker.conn, job_id) == (1, 0)
    [run] = worker.claim().jobs
    db.execute(
        "select supervisor.lock_runs(%s, %s::bigint[], %s::bigint[], '{f}')", [worker.session, [job_id], [run.token]]
    )
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, value, ended_at)"
        " values (%s, 'pay', 1, 1, 'step', 'done', %s, now())",
        [job_id, value],
    )
    db.execute(
        "select supervisor.finish_with_results(%s, %s::bigint[], %s::bigint[], '{0}', 2, %s, '{60}')",
        [worker.session, [job_id], [run.token], [value]],
    )


def end(db: Database, job_id: int, state: str) -> None:
    """Bring a queued job to *state* as the service does."""
    if state == "queued":
        return
    if state == "cancelled":
        db.execute("select supervisor.cancel_job(array[%s]::bigint[])", [job_id])
        return
    holder = Holder(db)
    [held] = holder.claim(1).jobs
    assert held.id == job_id
    if state == "done":
        holder.ack(held)
    elif state == "dead":
        holder.settle([held], "dead")
