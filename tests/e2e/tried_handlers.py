"""Handlers for `supervisor try`. They print what happens, and write to the table `effects`."""

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import psycopg

from supervisor import Batch, Job, Snooze, handler, middleware, on_error, on_worker_start

APP: ContextVar[str] = ContextVar("app")
WRITE = "insert into effects (job_id, kind, attempt, pid) values (%s, 'write', 1, 0)"

if os.environ.get("TRIED_HOOKS"):

    @on_worker_start
    def opened() -> Iterator[None]:
        if os.environ["TRIED_HOOKS"] == "broken":
            raise OSError("no model file")
        print("hook: start")
        token = APP.set("shop")  # as the application context of Flask does
        yield
        APP.reset(token)
        print("hook: stop")

    @middleware
    def around(job: Job) -> Iterator[None]:
        print("hook: around", job.kind)
        yield

    @on_error
    def reported(job: Job, error: BaseException) -> None:
        print("hook: error", type(error).__name__)


@handler("write", unique_key="the only one", queue="mail")
def write(job: Job, fail: bool = False) -> int:

    def first(conn: psycopg.Connection[Any]) -> None:
        conn.execute(WRITE, [job.id])

    job.step_transaction("first", first)
    if fail:
        job.step("divide", divide, 0)
    print("written in", job.queue)
    return 42


def divide(by: int) -> float:
    return 1 / by


def look(secret: int) -> int:
    breakpoint()  # noqa: T100
    return secret


@handler("stop.plain", timeout=0.001)
def stop_plain(job: Job) -> int:
    return look(1) + job.step("look", look, 2)


@handler("stop.async", timeout=0.001)
async def stop_async(job: Job) -> int:
    first = look(1)
    await asyncio.sleep(0.01)
    return first + await job.step("look", look, 2)


@handler("stop.caught")
def stop_caught(job: Job, everything: bool) -> None:
    with suppress(BaseException if everything else Exception):
        look(1)
    print("went on")


@handler("group")
async def group() -> None:
    async def member(by: int) -> None:
        divide(by)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(member(0))


@handler("script")
def script(job: Job, last: str, by: str = "connection") -> None:
    with job.transaction() as conn:
        conn.execute(WRITE, [job.id])
        send = {"connection": conn.execute, "cursor": psycopg.Cursor(conn).execute, "libpq": conn.pgconn.exec_}[by]
        send(last.encode())


@handler("locked out", timeout=0.5)
def locked_out(job: Job) -> None:

    def lock(conn: psycopg.Connection[Any]) -> None:
        conn.execute("select pg_advisory_xact_lock(7)")

    job.step_transaction("lock", lock)
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as own:
        own.execute("select pg_advisory_xact_lock(7)")


@handler("listened")
def listened(job: Job) -> None:
    from sqlalchemy import event

    from supervisor.sqlalchemy import job_session

    with job_session(job) as session:
        event.listen(session, "after_commit", lambda _: print("mailed"))


@handler("hang.plain")
def hang_plain() -> None:
    try:
        print("hanging")
        time.sleep(600)
    finally:
        print("cleaned up")


@handler("hang.async")
async def hang_async(blocks: bool = False) -> None:
    try:
        print("hanging")
        time.sleep(600 * blocks)
        await asyncio.sleep(600)
    finally:
        print("cleaned up")


@handler("double", result_for=60, ordering_key="numbers")
async def double(number: int) -> int:
    return 2 * number


@handler("order")
async def order(job: Job) -> list[object]:
    await job.sleep("short", 0.2)
    doubled = await job.gather("double", [double.new_job(1), double.new_job(2)])
    answer = await job.wait_for("approval")
    await job.sleep("cool off", 86400)
    return [*doubled, answer]


@handler("flaky")
def flaky(job: Job) -> float:
    return job.step("divide", divide, 0, attempts=2, backoff=lambda _: 3600)


@handler("endless")
def endless(job: Job, round_: int = 0) -> None:
    if round_ < 2:
        job.restart(round_=round_ + 1)
    raise Snooze(60)


@dataclass
class Item:
    a: int


@handler("many", batch=10)
def many(batch: Batch[Item]) -> None:
    print("batch of", len(batch))
