"""A job of many steps that both releases run. It may use only what the published release has."""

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
