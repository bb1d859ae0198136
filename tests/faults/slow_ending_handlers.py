"""The handlers of ending_handlers.py, with a pause between the ends of the jobs of a batch."""

import asyncio
from collections.abc import AsyncIterator

import tests.faults.ending_handlers  # noqa: F401
from supervisor import Job, middleware


@middleware
async def end_slowly(job: Job) -> AsyncIterator[None]:
    try:
        yield
    finally:
        await asyncio.sleep(0.5)
