"""A saga whose child saga succeeds. Release 0.10.0 can import it too."""

from supervisor import SyncJob, workflow
from tests.upgrade.saga_handlers import create, remove


@workflow("nested.flight", compensate={"hold": remove})
def flight(job: SyncJob) -> None:
    job.step("hold", create, "flight")


@workflow("nested.trip", compensate={"charge": remove})
def trip(job: SyncJob) -> None:
    job.step("charge", create, "card")
    job.gather("legs", [flight.new_job()])
    job.wait_for("never")
