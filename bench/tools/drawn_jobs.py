"""The handlers of `bench drawn` and `bench fleet`. Any release can run them, so they import nothing of the benches.

A job computes and waits in turns, or waits before and after a transaction. Then it appends its number, process, start
and end to the file in BENCH_NOTES.
"""

import asyncio
import os
import time

from supervisor import Job, handler


def _compute(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        sum(range(1000))


def _note(n: int, started: float) -> None:
    with open(os.environ["BENCH_NOTES"], "a") as file:
        file.write(f"{n} {os.getpid()} {started} {time.monotonic()}\n")


def _declare(number: int) -> None:
    @handler(f"thread-{number}")
    def in_thread(n: int, before_s: float, wait_s: float, after_s: float, waits: int) -> None:
        started = time.monotonic()
        for _ in range(waits):
            _compute(before_s)
            time.sleep(wait_s)
            _compute(after_s)
        _note(n, started)

    @handler(f"async-{number}")
    async def on_loop(n: int, before_s: float, wait_s: float, after_s: float, waits: int) -> None:
        started = time.monotonic()
        for _ in range(waits):
            _compute(before_s)
            await asyncio.sleep(wait_s)
            _compute(after_s)
        _note(n, started)


@handler("thread-write")
def write_in_thread(job: Job, n: int, before_s: float, write_s: float, after_s: float) -> None:
    """Call a service, and store its answer."""
    started = time.monotonic()
    time.sleep(before_s)
    with job.transaction() as conn:
        conn.execute("select pg_sleep(%s)", [write_s])
    time.sleep(after_s)
    _note(n, started)


@handler("async-write")
async def write_on_loop(job: Job, n: int, before_s: float, write_s: float, after_s: float) -> None:
    """Do the same on the event loop."""
    started = time.monotonic()
    await asyncio.sleep(before_s)
    async with job.transaction() as conn:
        await conn.execute("select pg_sleep(%s)", [write_s])
    await asyncio.sleep(after_s)
    _note(n, started)


for _number in range(3):
    _declare(_number)
