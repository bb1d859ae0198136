"""Handlers that leave their process unfit, exceed a limit as a batch, or block their worker."""

import asyncio
import ctypes
import mmap
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache

from supervisor import AsyncJob, Batch, Job, handler, on_worker_start, workflow
from tests.support.handlers import record

pool = cache(lambda: ThreadPoolExecutor(1))


@handler("w.leave", isolated="reuse", max_processes=1, max_attempts=1)
async def leave(job: Job, how: str = "well") -> None:
    record(job, "start")
    if how == "exit":
        sys.exit("the device is unusable")
    elif how == "to_thread":
        await asyncio.to_thread(time.sleep, 600)
    elif how in ("pool", "well"):
        await asyncio.wrap_future(pool().submit(time.sleep, 600 if how == "pool" else 0))
    elif how in ("thread", "background"):
        threading.Thread(target=time.sleep, args=[600]).start()
    if how in ("thread", "nothing"):
        await asyncio.to_thread(int)
        await asyncio.sleep(600)


@workflow("w.steps", isolated="reuse", max_processes=1, max_attempts=1)
async def steps(job: AsyncJob, how: str = "well") -> None:
    await job.step("start", record, job, "start")
    if how == "exit":
        await job.step("exit", sys.exit, 1)


@dataclass
class Chunk:
    large: bool = False


@handler("w.embed", batch=8, isolated="reuse", max_processes=1, max_memory_mb=30)
def embed(chunks: Batch[Chunk]) -> None:
    for job in chunks.jobs:
        record(job, "start")
    if any(chunk.large for chunk in chunks):
        tensor = b"x" * (60 * 2**20)
        time.sleep(600)
        del tensor


@handler("w.upload", queue="crm", batch=8, concurrency_key="crm", concurrency_limit=1)
def upload(chunks: Batch[Chunk]) -> None: ...


@on_worker_start(lazy=True)
def table() -> mmap.mmap:
    return mmap.mmap(-1, 50 * 2**20)


@handler("w.look_up", isolated="reuse", max_processes=1, max_memory_mb=30, max_attempts=1)
def look_up(job: Job, shared: mmap.mmap = table.provided) -> None:
    record(job, "start")
    with mmap.mmap(-1, len(shared)):  # unused, so it needs no memory
        shared.find(b"x")
        time.sleep(1)  # lets the parent check its memory


@handler("w.pay", timeout=2, max_attempts=1)
async def pay(job: Job, how: str, seconds: int) -> None:
    async def block() -> None:
        (ctypes.PyDLL(None) if how == "gil" else time).sleep(seconds)  # PyDLL keeps the GIL

    record(job, "start")
    await (asyncio.create_task(block()) if how == "task" else block())
    await asyncio.sleep(600)


@handler("w.match", timeout=2, max_attempts=1)
def match(job: Job) -> None:
    record(job, "start")
    re.match("(a+)+b", "a" * 60)


@handler("w.poll")
async def poll(job: Job) -> None:
    record(job, "start")
    await asyncio.sleep(600)
