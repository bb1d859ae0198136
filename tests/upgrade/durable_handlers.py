"""A job of many steps that both releases run. It may use only what the published release has."""

import asyncio
from contextlib import suppress

from supervisor import Job, handler
from tests.support.handlers import record


async def note(job: Job, text: str, value: object) -> object:
    record(job, text)
    return value


@handler("up.part", queue="parts")
async def part(job: Job, n: int) -> int:
    record(job, "done")
    return n * n


@handler("up.order", result_for=3600)
async def order(job: Job, signal: str, sleep_s: float = 0.1) -> list[object]:
    first = await job.step("one", note, job, "begin", job.id)
    await job.sleep("rest", sleep_s)
    second = await job.step("two", note, job, "after the sleep", "rested")
    answer = await job.wait_for(signal)
    third = await job.step("three", note, job, "after the signal", answer)
    squares = await job.gather("parts", [part.new_job(n) for n in range(3)])
    return [first, second, third, await job.step("four", note, job, "after the jobs", squares)]


async def decline(job: Job) -> None:
    record(job, "declined")
    raise ValueError("declined")


@handler("up.careful", result_for=3600, max_attempts=1)
async def careful(job: Job, way: str) -> object:
    """Release 0.2.0 would go another way through these steps than a later one."""

    async def branch(who: str, late: bool) -> object:
        await job.sleep(f"pause of {who}", 0.3 if late else 0)
        return await job.step("greet", note, job, f"greeted {who}", who)

    seen: object = None
    if way == "branches":
        seen = await asyncio.gather(branch("ann", True), branch("bob", False))
    elif way == "caught":
        with suppress(ValueError):
            await job.step("charge", decline, job)
    elif way == "timeout":
        with suppress(TimeoutError):
            async with asyncio.timeout(0.1):
                await job.wait_for("never")
    with suppress(Exception):  # whatever the handler catches, the job must not end without its steps
        await job.wait_for("go")
        await job.step("last", note, job, "last", None)
    return seen
