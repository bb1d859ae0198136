"""Handlers whose jobs wait."""

from typing import Any

from supervisor import Backoff, Job, enqueue, handler


@handler("w.pack")
async def pack(job: Job, box: int) -> int:
    return box


@handler("w.order")
async def order(job: Job, signals: list[str]) -> None:
    await job.step("reserve", lambda: "shelf 4")
    await job.gather("pack", [pack.new_job(box=box) for box in range(3)])
    await job.wait_for_first(signals, timeout=86400)


@handler("w.needy", needs="bank")
async def needy(job: Job) -> None:
    pass


def _refuse() -> None:
    raise ValueError("not yet")


@handler("w.pausing")
async def pausing(job: Job) -> None:
    await job.step("ask", _refuse, attempts=2, backoff=Backoff(3600, 3600))


@handler("w.long_names")
async def long_names(job: Job, name: str) -> None:
    async def add_job(conn: Any) -> None:
        await enqueue(conn, "billing.subscriptions.ReconcileSubscriptions", queue=name[:100], in_=3600)

    await job.step_transaction("remind the customer", add_job)
    await job.receive(name)
