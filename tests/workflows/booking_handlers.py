"""The ways in which a step can write a row. Each calls *then* after its write, and returns the row's id."""

import asyncio
import os

from sqlalchemy import text

from supervisor import Job, handler
from supervisor.sqlalchemy import job_session

TABLE = "create table booking (id int generated always as identity, what text)"
BOOK = "insert into booking (what) values (%s) returning id"


def plain(conn, what, then):
    [number] = conn.execute(BOOK, [what]).fetchone()
    then()
    return number


async def awaited(conn, what, then):
    [number] = await (await conn.execute(BOOK, [what])).fetchone()
    then()
    return number


def in_block(job, what, then):
    with job.transaction() as conn:
        number = plain(conn, what, bool)
    then()
    return number


async def in_task(job, what, then):
    async def write():
        async with job.transaction() as conn:
            return await awaited(conn, what, bool)

    number = await asyncio.create_task(write())
    then()
    return number


def in_session(job, what, then):
    with job_session(job) as session:
        number = session.scalar(text(BOOK % ":what"), {"what": what})
        session.commit()
    then()
    return number


async def in_async_session(job, what, then):
    async with job_session(job) as session:
        number = await session.scalar(text(BOOK % ":what"), {"what": what})
    then()
    return number


WAYS = {
    "plain": lambda job, *args: job.step_transaction("book", plain, *args),
    "awaited": lambda job, *args: job.step_transaction("book", awaited, *args),
    "in_block": lambda job, *args: job.step("book", in_block, job, *args),
    "in_task": lambda job, *args: job.step("book", in_task, job, *args),
    "in_session": lambda job, *args: job.step("book", in_session, job, *args),
    "in_async_session": lambda job, *args: job.step("book", in_async_session, job, *args),
}


@handler("booking.order", result_for=3600, max_crashes=5)
async def order(job: Job, way: str) -> int:
    """Its worker dies once before the commit, and once after it."""
    called = []
    number = await WAYS[way](job, way, lambda: called.append(job.crashes or os._exit(1)))
    if called:
        os._exit(1)
    return number
