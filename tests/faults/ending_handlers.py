"""Jobs that end in each way that there is, and a `when_dead` job that notes whom it follows."""

import asyncio
import os
import signal
import time
from typing import Any

import psycopg

from supervisor import Batch, Cancel, Ended, Job, handler
from tests.support.handlers import record


@handler("end.note", max_crashes=1000, queue="notes")
async def note(job: Job, ended: Ended) -> None:
    row = [ended.id, ended.reason, len(ended.steps), [step.name for step in ended.unfinished]]
    async with job.transaction() as conn:
        await conn.execute("insert into followed values (%s, %s, %s, %s)", row)


@handler("end.work", when_dead=note, backoff=lambda _: 0.05, max_attempts=2, max_crashes=1000, kill_after=0.3)
async def work(job: Job, act: str) -> None:
    await job.step("first", int)
    await asyncio.sleep(0.02)
    if act == "fails":
        raise OSError("no")
    if act == "gives up":
        raise Cancel("no")
    if act == "segfaults":
        await job.step("charge", lambda: os.kill(os.getpid(), signal.SIGSEGV))
    if act == "waits":
        await job.wait_for("never")
    if act == "hangs":
        await job.step("charge", asyncio.sleep, 600)
    if act == "misses a signal":
        await job.wait_for("never", 0.2)


@handler("end.deaf", when_dead=note, kill_after=0.3)
def deaf(job: Job) -> None:
    record(job, "began")
    time.sleep(600)


@handler("end.deaf_step", kill_after=0.3, backoff=lambda _: 0)
async def deaf_step(job: Job, blocks: bool) -> None:
    def charge():
        record(job, "charge")
        if job.token == 1:
            time.sleep(600)

    async def on_the_loop():
        charge()

    await job.step("quick", int, timeout=0.1)
    await asyncio.sleep(0.6)  # beyond the limit of that step, which has ended
    await job.step("charge", on_the_loop if blocks else charge, timeout=0.2)


@handler("end.locked", max_attempts=1)
async def locked(job: Job) -> None:

    async def book(conn: psycopg.AsyncConnection[Any]) -> None:
        await conn.execute("select pg_advisory_xact_lock(7)")

    await job.step_transaction("book", book, timeout=0.2)


@handler("end.locked_plainly", max_attempts=1)
def locked_plainly(job: Job) -> None:

    def book(conn: psycopg.Connection[Any]) -> None:
        conn.execute("select pg_advisory_xact_lock(7)")

    job.step_transaction("book", book, timeout=0.2)


@handler("end.deaf_transaction", kill_after=0.3, max_attempts=1)
def deaf_transaction(job: Job) -> None:

    def book(_: psycopg.Connection[Any]) -> None:
        time.sleep(600)

    job.step_transaction("book", book, timeout=0.2)


@handler("end.batch", batch=10, kill_after=0.1)
async def batch(items: Batch[dict[str, Any]]) -> None:
    record(items.jobs[0], f"call {len(items)}")
    while not any(job.cancelled for job in items.jobs):
        await asyncio.sleep(0.02)
    await asyncio.sleep(1.5)  # far beyond kill_after


@handler("end.deaf_batch", batch=10, kill_after=0.1)
def deaf_batch(items: Batch[dict[str, Any]]) -> None:
    record(items.jobs[0], f"call {len(items)}")
    time.sleep(600)
