"""Batch handlers. Each call notes how many jobs it got, and each item says how its job ends."""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass

from supervisor import Batch, Job, handler, middleware, on_error
from tests.support.handlers import record


@dataclass
class Item:
    number: int
    end: str = "well"


def _end(item: Item) -> int | Exception:
    if item.end == "die":
        os.kill(os.getpid(), signal.SIGKILL)
    return ValueError("as it was told") if item.end == "fail" else item.number * 2


@handler("c.async", queue="bulk", batch=100, result_for=600, max_attempts=1, max_crashes=1)
async def on_loop(items: Batch[Item]) -> list[int | Exception]:
    record(items.jobs[0], f"call {len(items)}")
    await asyncio.sleep(0.05)
    return [_end(item) for item in items]


@handler("c.plain", queue="bulk", batch=100, max_attempts=1, max_crashes=1)
def in_thread(items: Batch[Item]) -> list[int | Exception]:
    record(items.jobs[0], f"call {len(items)}")
    time.sleep(0.05)
    return [_end(item) for item in items]


@handler("c.slow", queue="slow", batch=10, timeout=1, kill_after=1, max_attempts=1)
async def slow(items: Batch[Item]) -> None:
    if items[0].end == "block":
        time.sleep(60)
    await asyncio.sleep(60)


@handler("c.rows", queue="rows", batch=50)
async def rows(items: Batch[Item]) -> None:
    async with items.transaction() as conn:
        for item, job in zip(items, items.jobs, strict=True):
            await conn.execute(
                "insert into effects (job_id, kind, attempt, pid, note) values (%s, %s, %s, 0, 'row')",
                [job.id, job.kind, job.attempt],
            )
            if item.end == "fail" and job.attempt == 1:
                raise ValueError("all rows of this call are undone")


@handler("c.rows_plain", queue="rows", batch=50, result_for=60)
def rows_plain(items: Batch[Item]) -> list[str]:
    with items.transaction() as conn:
        for job in items.jobs:
            conn.execute(
                "insert into effects (job_id, kind, attempt, pid, note) values (%s, %s, %s, 0, 'row')",
                [job.id, job.kind, job.attempt],
            )
            job.set_result(f"row of {job.id}")
    return [""] * len(items)  # too late to replace the results


@middleware
def around(job: Job) -> Iterator[None]:
    yield
    if job.kind == "c.plain":
        record(job, "after")


@on_error
def report(job: Job, error: Exception) -> None:
    record(job, f"report {type(error).__name__}")
