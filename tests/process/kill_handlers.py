"""Two sleeping handlers with many kinds each, so that a test can go on with kinds that no kill has quarantined."""

import asyncio
import time

from supervisor import Job, handler
from tests.support.handlers import record

_PAIRS = range(1, 101)


@handler("k.loop0", aliases=[f"k.loop{pair}" for pair in _PAIRS])
async def on_loop(job: Job, seconds: float) -> None:
    record(job, "start")
    await asyncio.sleep(seconds)
    record(job, "done")


@handler("k.thread0", aliases=[f"k.thread{pair}" for pair in _PAIRS])
def in_thread(job: Job, seconds: float) -> None:
    record(job, "start")
    time.sleep(seconds)
    record(job, "done")
