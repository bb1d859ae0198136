"""Handlers whose transactions may or may not write. Each fails in its first attempt, after its first block."""

import psycopg
from sqlalchemy import text

from supervisor import Backoff, Batch, Job, handler
from supervisor.sqlalchemy import job_session

SETUP = """
create table shelf (id serial primary key, n int);
insert into shelf (n) values (1);
create function restock() returns void language plpgsql as $$ begin update shelf set n = n + 1; end $$;
grant all on shelf, shelf_id_seq to public
"""
READS = [
    [],
    ["select n from shelf"],
    ["select n from shelf for update"],
    ["select nextval('shelf_id_seq'), txid_current(), pg_advisory_xact_lock(1)", "notify shelves"],
    ["savepoint s", "insert into shelf (n) values (2)", "rollback to s"],
    ["savepoint s", "insert into shelf values (1, 2)", "rollback to s"],
]
WRITES = [
    ["insert into shelf (n) values (2)"],
    ["update shelf set n = 2 where false", "select 1"],
    ["select restock()"],
    ["savepoint s", "update shelf set n = 3", "release s"],
    ["update shelf set n = 4", "savepoint s", "insert into shelf values (1, 2)", "rollback to s"],
    ["select supervisor.publish('shelves')"],
]


def fail_once(job: Job) -> None:
    if job.attempt == 1:
        raise ConnectionError


def send(conn: psycopg.Connection, statements: list[str]) -> None:
    for statement in statements:
        try:
            conn.execute(statement.encode())
        except psycopg.errors.UniqueViolation:
            assert statements[-1] == "rollback to s"


@handler("b.sync", backoff=Backoff(0.01))
def sync(job: Job, statements: list[str]) -> None:
    with job.transaction() as conn:
        job.spent(2)
        send(conn, statements)
    fail_once(job)


@handler("b.batch", batch=2, result_for=60, backoff=Backoff(0.01))
def batch(items: Batch[dict[str, list[str]]]) -> list[int]:
    with items.transaction() as conn:
        for item in items:
            send(conn, item["statements"])
    fail_once(items.jobs[0])
    return [7] * len(items)


@handler("b.read_call_write", result_for=60, backoff=Backoff(0.01))
async def read_call_write(job: Job, set_in: str = "") -> int:
    async with job_session(job) as session:
        await session.execute(text("select n from shelf for update"))
        if set_in == "read":
            job.set_result(5)
    await job.step("call", lambda: None)
    fail_once(job)
    async with job.transaction() as conn:
        await conn.execute("select restock()")
        if set_in == "write":
            job.set_result(5)
    async with job.transaction() as conn:
        await conn.execute("select n from shelf")
        return 7
