"""Handlers that compute, wait, or hold a connection. Each notes its process in a file, which needs no connection."""

import asyncio
import os
import time
from pathlib import Path

from supervisor import Job, handler


def burn(seconds: float, notes: str | None) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        sum(range(2000))
    if notes is not None:
        with Path(notes).open("a") as file:
            file.write(f"{os.getpid()}\n")


@handler("p.sync")
def in_thread(seconds: float = 0.0, notes: str | None = None) -> None:
    burn(seconds, notes)


@handler("p.async")
async def on_loop(seconds: float = 0.0, notes: str | None = None) -> None:
    burn(seconds, notes)


@handler("p.to_thread")
async def through_thread(seconds: float = 0.0, notes: str | None = None) -> None:
    await asyncio.to_thread(burn, seconds, notes)


@handler("p.workflow")
def in_step(job: Job, seconds: float = 0.0, notes: str | None = None) -> None:
    job.step("burn", burn, seconds, notes)


@handler("p.async_workflow")
async def in_async_step(job: Job) -> None:
    await job.step("burn", burn, 0.0, None)


@handler("p.empty")
async def empty() -> None:
    pass


@handler("p.spin")
def spin(job: Job, until: str) -> None:
    """Compute until the file *until* exists."""
    while not Path(until).exists() and not job.cancelled:
        burn(0.05, None)


@handler("p.wait")
def wait(job: Job, until: str) -> None:
    while not Path(until).exists() and not job.cancelled:
        time.sleep(0.1)


@handler("p.call_and_write")
def call_and_write(job: Job, seconds: float, until: str) -> None:
    time.sleep(seconds)
    in_transaction.fn(job, until)


@handler("p.transaction")
def in_transaction(job: Job, until: str) -> None:
    with job.transaction():
        wait.fn(job, until)
