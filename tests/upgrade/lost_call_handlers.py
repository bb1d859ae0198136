"""Sagas whose last call has no result. They have `compensate_after` in the releases that know it."""

import inspect

from supervisor import ChildJob, SyncJob, workflow
from tests.upgrade.saga_handlers import Address, _call, address, create, remove

_OPTIONS = {"compensate_after": 3600} if "compensate_after" in inspect.signature(workflow).parameters else {}


def look_up(part: Address | None, child: ChildJob | None) -> None:
    _call(f"undo {part.name if part else 'nothing'}")


@workflow("lost_call.step", compensate={"box": remove, "slow": look_up}, **_OPTIONS)
def with_step(job: SyncJob) -> None:
    job.step("box", create, "box")
    job.step("slow", create, "slow")


@workflow("lost_call.child", compensate={"box": remove, "slow": look_up}, **_OPTIONS)
def with_child(job: SyncJob) -> None:
    job.step("box", create, "box")
    job.gather("slow", [address.new_job("slow")])
