"""What a retry has left behind in a job does not change how later failures and retries are handled."""

from supervisor import Cancel, Ended, SyncJob, cancel_jobs, compensate_jobs, handler, retry_jobs
from supervisor.testing import drain
from tests.features.failure_handlers.trips import Trip
from tests.support.registry import own_registry  # noqa: F401


def test_a_new_child_of_a_workflow_that_was_compensated_and_retried_is_no_orphan(db):
    trip = Trip(db, queue="legs")
    trip.work()
    cancel_jobs(trip.conn, trip.id)
    trip.work()
    retry_jobs(trip.conn, trip.id)
    trip.work(queue="default")
    cancel_jobs(trip.conn, db.value("select min(id) from supervisor.job where kind = 'leg'"))

    assert retry_jobs(trip.conn, kind="leg", status="cancelled", skip_orphans=True).retried == 1
    assert sorted(trip.work()) == ["flight", "hotel", "mail"]


def test_a_job_that_has_kept_work_runs_its_failure_handler_again_after_an_invalid_step(db):
    conn, removed = db.connect(), []

    @handler("clean up")
    def clean_up(job: SyncJob, ended: Ended) -> None:
        for step in ended.steps:
            if step.name == "folder":
                job.undo(step, removed.append, "folder")

    @handler("set up", when_dead=clean_up)
    def set_up(job: SyncJob) -> None:
        job.step("folder", int, item="ann")
        job.step("files", int, item="a.txt")
        if not removed:
            raise Cancel("no")
        job.step("unstorable", object)

    job_id = set_up.enqueue(conn).id
    drain(conn)
    retry_jobs(conn, job_id, dependent="keep")
    drain(conn)

    assert db.value("select reason from supervisor.dead_letter where id = %s", [job_id]) == "step"
    compensate_jobs(conn, job_id)
    drain(conn)
    assert removed == ["folder", "folder"]
