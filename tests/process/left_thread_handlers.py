"""Handlers that leave threads behind, and handlers that need one. With ONLY_ONE, no second worker can start."""

import asyncio
import fcntl
import os
import threading
import time
from concurrent.futures import ProcessPoolExecutor

from supervisor import Job, handler, on_worker_start
from tests.process.unfinished_handlers import block
from tests.support.handlers import record

_tasks = set()


@on_worker_start
def take_lock() -> None:
    if path := os.environ.get("ONLY_ONE"):
        fcntl.flock(os.open(path, os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)


@handler("lt.leave", kill_after=600)
async def leave(job: Job, until: str, how: str) -> None:
    has_started, loop = asyncio.Event(), asyncio.get_running_loop()

    def call() -> None:
        loop.call_soon_threadsafe(has_started.set)
        block(job, until)

    _tasks.add(task := asyncio.create_task(asyncio.to_thread(call)))
    await has_started.wait()
    if how != "background":
        task.cancel()
    if how == "error":
        raise ConnectionError
    await asyncio.sleep(600 if how == "go on" else 0)


@handler("lt.call")
async def call(job: Job, seconds: float) -> None:
    def work() -> None:
        time.sleep(seconds)
        record(job, str(threading.get_native_id()))

    await asyncio.to_thread(work)


@handler("lt.pool")
def pool() -> None:
    with ProcessPoolExecutor(1) as processes:
        processes.submit(os.getpid).result()
