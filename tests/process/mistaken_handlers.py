"""Handlers that forget an `await` or wait for a result, and correct ones that resemble them."""

import asyncio
import os
from dataclasses import dataclass

import psycopg

from supervisor import AsyncJob, Batch, Job, Results, enqueue, handler, result_of, signal
from supervisor.sqlalchemy import job_session


@dataclass
class Order:
    id: int = 0


def url() -> str:
    return os.environ["EFFECTS_DATABASE_URL"]


def add(conn):
    return enqueue(conn, "m.receipt", queue="unserved")


async def write(conn) -> None:
    await add(conn)
    add(conn)


@handler("m.forgets")
async def forgets(job: AsyncJob, way: str) -> None:
    if way == "step":
        await job.step_transaction("write", write)
    elif way == "session":
        async with job_session(job) as session:
            await write(session)
    else:
        async with job.transaction() as conn:
            await add(conn)
            _kept = signal(conn, "paid") if way == "signal" else add(conn)


@handler("m.batch", batch=2, max_attempts=1)
async def forgets_in_batch(batch: Batch[Order]) -> None:
    async with batch.transaction() as conn:
        await write(conn)


@handler("m.awaits")
async def awaits(job: Job, way: str) -> None:
    async with await psycopg.AsyncConnection.connect(url(), autocommit=True) as other:
        async with job.transaction() as conn:
            if way == "later":
                for call in [add(conn), add(conn)]:
                    await call
            elif way == "gathered":
                await asyncio.gather(add(conn), add(conn))
            elif way == "cancelled":
                task = asyncio.create_task(add(conn))
                task.cancel()
                await asyncio.wait([task])
            else:
                pending = add(other)
        if way == "elsewhere":
            await pending


@handler("m.price", result_for=60)
def price() -> int:
    return 100


@handler("m.reads", result_for=60)
def reads(id: int, shared: bool, timeout: float | None = None) -> int:
    try:
        if shared:
            with Results(url()) as results:
                return results.wait(id, timeout=timeout)
        with psycopg.connect(url(), autocommit=True) as conn:
            return result_of(conn, id, timeout=timeout)
    except TimeoutError:
        return 0
