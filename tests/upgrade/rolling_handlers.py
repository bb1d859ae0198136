"""An order that this tree and the last release can run. Its provider ignores a call whose key it has seen."""

import asyncio
import time

from supervisor import Job, handler
from tests.support.handlers import record

PATIENT = {"max_attempts": 100, "max_crashes": 100}
ANSWER_S = 0.15
CALLS = [["charge", "ship"], ["charge 0", "charge 1", "charge 2", "ship"], ["pack 0", "pack 1", "ship"]]
"""The calls of an order, by its id."""


async def call(job: Job, what: str) -> str:
    record(job, f"{what}={job.step_key(what)}")
    await asyncio.sleep(ANSWER_S)
    return what


def call_in_thread(job: Job, what: str) -> str:
    record(job, f"{what}={job.step_key(what)}")
    time.sleep(ANSWER_S)
    return what


@handler("roll.part", **PATIENT)
def part(job: Job, calls: list[str]) -> list[str]:
    def step(what: str) -> str:
        return job.step(what, call_in_thread, job, what)

    return job.wait_all([job.spawn("step", step, what) for what in calls])


async def book(conn, order_id: int) -> None:
    await conn.execute("insert into booked values (%s)", [order_id])


@handler("roll.order", result_for=3600, **PATIENT)
async def order(job: Job) -> list[str]:
    async def step(what: str) -> str:
        return await job.step(what, call, job, what)

    *first, last = CALLS[job.id % 3]
    if job.id % 3 == 0:
        done = [await step(*first)]
    elif job.id % 3 == 1:
        done = await job.wait_all([job.spawn("step", step, what) for what in first])
    else:
        [done] = await job.gather("parts", [part.new_job(first)])
    await job.step_transaction("book", book, job.id)
    await job.sleep("rest", 0.2)
    return [*done, await step(last)]
