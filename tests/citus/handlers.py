"""Handlers that write one order of a tenant. A test can hold up their commit on the node, by a row of `held`."""

from typing import Any, Final

import psycopg

from supervisor import Job, handler

WRITES: Final = (
    "delete from held where tenant = %s",
    "insert into held values (%s)",
    "insert into orders values (%s, 'written')",
)


@handler("in.transaction", max_attempts=10)
async def in_transaction(job: Job, tenant: int) -> None:
    async with job.transaction() as conn:
        for write in WRITES:
            await conn.execute(write, [tenant])


@handler("in.step", max_attempts=10)
async def in_step(job: Job, tenant: int) -> None:

    async def write_all(conn: psycopg.AsyncConnection[Any]) -> None:
        for write in WRITES:
            await conn.execute(write, [tenant])

    await job.step_transaction("write", write_all)
