"""Sagas whose last call has no result."""

from supervisor import ChildJob, SyncJob, workflow
from tests.upgrade.saga_handlers import Address, _call, address, create, remove


def look_up(part: Address | None, child: ChildJob | None) -> None:
    _call(f"undo {part.name if part else 'nothing'}")


@workflow("lost_call.step", compensate={"box": remove, "slow": look_up}, compensate_after=3600)
def with_step(job: SyncJob) -> None:
    job.step("box", create, "box")
    job.step("slow", create, "slow")


@workflow("lost_call.child", compensate={"box": remove, "slow": look_up}, compensate_after=3600)
def with_child(job: SyncJob) -> None:
    job.step("box", create, "box")
    job.gather("slow", [address.new_job("slow")])
