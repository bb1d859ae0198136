"""Failure handlers that pass this package's own objects to steps, and then wait. Each release can import them."""

from functools import partial

from supervisor import Cancel, Ended, EndedStep, Job, SyncJob, handler, workflow


def accept(*args: object, **kwargs: object) -> None: ...


@workflow("ended.strict")
def strict(job: SyncJob, ended: Ended) -> None:
    job.step("whole", accept, ended)
    job.step("bound", partial(accept, steps=ended.steps))
    job.step("children", accept, ended.gathers, ended.jobs)
    job.wait_for("taken over")


@handler("ended.handler")
async def in_branches(job: Job, ended: Ended) -> None:
    """Releases before 0.11 run this with inferred replay."""

    async def each(step: EndedStep) -> None:
        await job.step("each", accept, step, item=step.name)

    await job.wait_all([job.spawn("each", each, step) for step in ended.steps])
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
workflow("order.handler", when_dead=in_branches)(fail)
