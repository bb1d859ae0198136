"""Handlers that use `job.transaction()` around an interruption. Each adds its job's id to the table `written`."""

import asyncio
import time

from supervisor import AsyncJob, SyncJob, handler

INSERT = "insert into written values (%s)"


async def work(job: AsyncJob) -> None:
    job.progress(0.5)
    await asyncio.Event().wait()


async def write(job: AsyncJob) -> None:
    async with job.transaction() as conn:
        await conn.execute(INSERT, [job.id])


@handler("cleanup.finally")
async def in_finally(job: AsyncJob) -> None:
    try:
        await work(job)
    finally:
        await write(job)


@handler("cleanup.replaced")
async def replaces_the_error(job: AsyncJob) -> None:
    try:
        await work(job)
    except asyncio.CancelledError:
        await write(job)
        raise RuntimeError("interrupted") from None


@handler("cleanup.caught")
async def catches_and_returns(job: AsyncJob) -> None:
    try:
        await work(job)
    except asyncio.CancelledError:
        await write(job)


@handler("cleanup.uncancelled")
async def finishes_anyway(job: AsyncJob) -> None:
    try:
        await work(job)
    except asyncio.CancelledError:
        await write(job)
        asyncio.current_task().uncancel()


@handler("cleanup.before")
async def commits_before(job: AsyncJob) -> None:
    await write(job)
    await asyncio.Event().wait()


@handler("cleanup.thread")
def in_a_thread(job: SyncJob) -> None:
    try:
        job.progress(0.5)
        while not job.cancelled:
            time.sleep(0.01)
        raise asyncio.CancelledError
    finally:
        with job.transaction() as conn:
            conn.execute(INSERT, [job.id])
