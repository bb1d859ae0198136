"""Handlers whose retries are rehearsed. They write to the table `writes`, and some do what a rehearsal must survive."""

import contextlib
import os
import signal
import time
from typing import Any

import psycopg

from supervisor import Cancel, Job, Retry, Unavailable, handler


def judge(n: int) -> None:
    """Fail for some numbers, in different ways."""
    if n % 7 == 0:
        raise ValueError(f"{n} is odd")
    if n % 11 == 0:
        raise Cancel(f"{n} is not wanted")
    if n % 13 == 0:
        raise Retry("later", after=3600)


@handler("r.sync", max_attempts=1)
def write(job: Job, n: int) -> None:
    with job.transaction() as conn:
        conn.execute("insert into writes (n) values (%s)", [n])
        judge(n)


@handler("r.async", max_attempts=1)
async def write_async(job: Job, n: int) -> None:
    async with job.transaction() as conn:
        await conn.execute("insert into writes (n) values (%s)", [n])
        judge(n)


@handler("r.steps", max_attempts=1)
def in_steps(job: Job, n: int) -> None:
    with job.step_transaction("write") as conn:
        conn.execute("insert into writes (n) values (%s)", [n])
    judge(n)


@handler("r.connects")
def connects(n: int = 0) -> None:
    """Write on a connection of its own, which no rollback would undo."""
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        conn.execute("insert into writes (n) values (%s)", [n])


@handler("r.allowed", rehearse=True)
def allowed(job: Job) -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        assert conn.execute("select 1").fetchone() == (1,)
        if not job.rehearsal:
            conn.execute("insert into writes (n) values (0)")


@handler("r.commits")
def commits(job: Job) -> None:
    """End the transaction behind everybody's back, and go on writing."""
    with job.transaction() as conn:
        conn.execute("insert into writes (n) values (1)")
        statements: Any = ("commit", "insert into writes (n) values (2)")
        for statement in statements:
            with contextlib.suppress(psycopg.Error):
                conn.execute(statement)


@handler("r.dies")
def dies(job: Job) -> None:
    with job.transaction() as conn:
        conn.execute("insert into writes (n) values (3)")
        os.kill(os.getpid(), signal.SIGKILL)


@handler("r.hangs", timeout=0.5, kill_after=0.5)
def hangs(job: Job) -> None:
    with job.transaction() as conn:
        conn.execute("insert into writes (n) values (4)")
        time.sleep(60)


@handler("r.lacks")
def lacks() -> None:
    raise Unavailable("bank")
