"""Failure handlers that pass this package's own objects to steps, and then wait. Each release can import them."""

import asyncio
from functools import partial

from supervisor import Cancel, Ended, Job, SyncJob, handler, workflow


def accept(*args: object, **kwargs: object) -> None: ...


@workflow("ended.strict")
def strict(job: SyncJob, ended: Ended) -> None:
    job.step("whole", accept, ended)
    job.step("bound", partial(accept, steps=ended.steps))
    job.step("children", accept, ended.gathers, ended.jobs)
    job.wait_for("taken over")


@handler("ended.inferred")
async def inferred(job: Job, ended: Ended) -> None:
    await asyncio.gather(*(job.step("each", accept, step) for step in ended.steps))
    await job.wait_for("taken over")


@handler("ended.child")
def child() -> int:
    return 1


def fail(job: SyncJob) -> None:
    job.step("reserve", accept)
    job.step("charge", accept)
    job.gather("pack", [child.new_job()])
    raise Cancel("out of stock")


workflow("order.strict", when_dead=strict)(fail)
workflow("order.inferred", when_dead=inferred)(fail)
