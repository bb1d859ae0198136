"""Handlers that allow no crash, for a worker in the test's process."""

import asyncio

from supervisor import Job, handler

starts: list[int] = []
may_end: set[int] = set()


@handler("r.once", max_crashes=0)
async def once(job: Job, holds: bool = False, fails: bool = False) -> None:
    starts.append(job.id)
    while holds and job.id not in may_end:
        await asyncio.sleep(0.01)
    if fails and job.attempt == 1:
        raise ValueError("the first attempt fails")
