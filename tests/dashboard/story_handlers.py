"""Handlers whose jobs have different stories."""

import asyncio
from contextlib import suppress

from supervisor import AsyncJob, Cancel, Ended, Job, Reject, Retry, Unavailable, handler, workflow


async def work(seconds: float = 0.1) -> str:
    return await asyncio.sleep(seconds, "ok")


@handler("plain")
async def plain(seconds: float = 0.1) -> None:
    await work(seconds)


@handler("flaky")
async def flaky(job: Job) -> None:
    await work()
    if job.attempt < 3:
        raise Retry(after=0.3)


@handler("broken", max_attempts=2)
async def broken(job: Job) -> None:
    await job.step("read", work)
    await job.step("parse", int, "seven")


@handler("needy")
async def needy() -> None:
    raise Unavailable("bank", retry_after=3600)


@handler("order")
async def order(job: Job) -> None:
    await job.step("charge", work)
    await job.gather("pack", [plain.new_job(seconds) for seconds in (0.1, 0.5, 0.2)])
    await job.sleep("cool off", 0.3)
    await job.wait_for("packed")
    await job.step("ship", work)


@handler("talk")
async def talk(job: Job) -> None:
    while True:
        await job.receive("question", timeout=86400)
        await job.step("answer", work)


@handler("undo")
async def undo(job: Job, ended: Ended) -> None:
    for step in reversed(ended.steps):
        await job.undo(step, work)


@handler("saga", when_dead=undo)
async def saga(job: Job, address: str = "nowhere") -> None:
    await job.step("reserve", work)
    await job.step("charge", work)
    if address == "nowhere":
        raise Cancel("there is no such address")


@handler("branches")
async def branches(job: Job) -> None:
    async def ask(seconds: float) -> None:
        await job.step("quote", work, seconds, item=str(seconds))

    await job.wait_all([job.spawn("ask", ask, seconds, item=str(seconds)) for seconds in (0.1, 0.4, 3600)])


async def refund(payment: str) -> None:
    raise Cancel("the bank does not know this payment")


async def release(booking: str) -> None:
    await work()


@workflow("trip", compensate={"charge": refund, "flight": release, "hotel": release})
async def trip(job: AsyncJob) -> None:
    both_began = asyncio.Barrier(2)

    async def book(seconds: float) -> str:
        await both_began.wait()
        return await work(seconds)

    await job.step("charge", work)
    await job.wait_all(
        [job.spawn(name, job.step, name, book, took) for name, took in (("flight", 0.4), ("hotel", 0.2))]
    )
    await job.wait_for("approval")
    raise Reject("not approved")


@workflow("purchase", compensate={"charge": refund})
async def purchase(job: AsyncJob) -> None:
    await job.step("charge", work)
    await job.wait_for("approval")


@workflow("guarded")
async def guarded(job: AsyncJob) -> None:
    if job.token == 1:
        await job.step("charge", work)
        await job.wait_for("approval")


@workflow("reminder")
async def reminder(job: AsyncJob, uncaught: str = "") -> None:
    async def block() -> None:
        async with job.timeout(0.05):
            await job.wait_for("never")

    waits = {
        "signal": lambda: job.wait_for("approval", timeout=0.05),
        "message": lambda: job.receive("reply", timeout=0.05),
        "block": block,
        "step": lambda: job.step("call", work, 60, timeout=0.05),
    }
    for wait in waits.values():
        with suppress(TimeoutError):
            await wait()
    await job.step("remind", work, 0)
    if uncaught:
        await waits[uncaught]()
