"""Handlers that report progress for some time, and then stall or return."""

import asyncio
import time
from typing import Literal

from supervisor import Batch, Job, handler

LIMIT_S = 2


def reports(job, seconds):
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        job.progress()
        yield


@handler("progress.async", progress_timeout=LIMIT_S, kill_after=2, max_attempts=1)
async def on_loop(job: Job, seconds: float, then: Literal["return", "stall"] = "return") -> None:
    for _ in reports(job, seconds):
        await asyncio.sleep(0.05)
    if then == "stall":
        await asyncio.Event().wait()


@handler("progress.plain", kill_after=2, max_attempts=1)
def in_thread(job: Job, seconds: float, then: str = "return") -> None:
    for _ in reports(job, seconds):
        time.sleep(0.05)
    while then != "return" and not job.cancelled:
        time.sleep(0.05)
    for _ in reports(job, 3600 if then == "ignore" else 0):
        time.sleep(0.05)
    job.raise_if_cancelled()


@handler("progress.batch", batch=5, progress_timeout=LIMIT_S, kill_after=2, max_attempts=1)
async def together(items: Batch[dict[str, float]]) -> None:
    await on_loop(items.jobs[0], items[0]["seconds"])


@handler("progress.import", progress_timeout=LIMIT_S, kill_after=0.5, max_attempts=1)
def import_in_thread(job: Job, seconds: float) -> None:
    with job.transaction():
        for _ in reports(job, seconds):
            time.sleep(0.05)


@handler("progress.import.async", progress_timeout=LIMIT_S, kill_after=0.5, max_attempts=1)
async def import_on_loop(job: Job, seconds: float, then: Literal["return", "stall"] = "return") -> None:
    async with job.transaction():
        await on_loop(job, seconds, then)


@handler("progress.retrying", progress_timeout=LIMIT_S, max_attempts=1)
async def retrying(job: Job) -> None:
    failures = ["the first attempt fails"]

    async def call() -> None:
        if failures:
            raise ConnectionError(failures.pop())

    await job.step("call", call, attempts=2, backoff=LIMIT_S + 1)
