"""The handlers of `bench drawn`. Any release can run them, so they import nothing of the benches.

A job computes and waits in turns. Then it appends its number, process, start and end to the file in BENCH_NOTES.
"""

import asyncio
import os
import time

from supervisor import handler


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


for _number in range(3):
    _declare(_number)
