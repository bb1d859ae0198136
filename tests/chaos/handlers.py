"""The kinds of the chaos run.

Each run writes a row when it begins and one when it ends, by a connection of its own, with the fencing
token and the session it ran under. From these rows the checker finds second runs and their reasons.
"""

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import psycopg

from supervisor import Job, handler

_local = threading.local()


def write(sql: str, parameters: tuple[object, ...], *, patience_s: float = 60.0) -> None:
    """Commit one row, through restarts of the server: a run that cannot say what it did would prove nothing."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            if getattr(_local, "pid", None) != os.getpid() or _local.conn.closed:
                _local.conn = psycopg.connect(
                    os.environ["EFFECTS_DATABASE_URL"], autocommit=True, application_name="chaos effects"
                )
                _local.pid = os.getpid()
            conn: psycopg.Connection[Any] = _local.conn
            conn.execute(sql.encode(), parameters)
            return
        except psycopg.OperationalError:
            with contextlib.suppress(Exception):
                _local.conn.close()
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def begin(job: Job) -> None:
    write(
        "insert into chaos_run (job_id, token, attempt, pid, note, session) values (%s, %s, %s, %s, 'begin',"
        " (select lease from supervisor.job where id = %s and claims = %s))",
        (job.id, job.token, job.attempt, os.getpid(), job.id, job.token),
    )


def end(job: Job) -> None:
    write(
        "insert into chaos_run (job_id, token, attempt, pid, note) values (%s, %s, %s, %s, 'end')",
        (job.id, job.token, job.attempt, os.getpid()),
    )


def left(job: Job) -> None:
    """Write, if the database answers, that a run was left by an error: it did not die with its worker."""
    with contextlib.suppress(psycopg.OperationalError):
        write(
            "insert into chaos_run (job_id, token, attempt, pid, note) values (%s, %s, %s, %s, 'left')",
            (job.id, job.token, job.attempt, os.getpid()),
            patience_s=0,
        )


@contextlib.contextmanager
def begun(job: Job) -> Iterator[None]:
    """A run that writes no end of its own."""
    begin(job)
    try:
        yield
    except BaseException:
        left(job)
        raise


@contextlib.contextmanager
def recorded(job: Job) -> Iterator[None]:
    with begun(job):
        yield
        end(job)


@handler("c.fast")
async def fast(job: Job) -> None:
    with recorded(job):
        await asyncio.sleep(0)


@handler("c.async")
async def async_(job: Job, seconds: float) -> None:
    with recorded(job):
        await asyncio.sleep(seconds)


@handler("c.sync")
def sync(job: Job, seconds: float) -> None:
    with recorded(job):
        time.sleep(seconds)


@handler("c.flaky", max_attempts=50)
async def flaky(job: Job, failures: int) -> None:
    with recorded(job):
        if job.attempt <= failures:
            raise RuntimeError("told to fail")


@handler("c.exact", max_attempts=50)
async def exact(job: Job) -> None:
    """Its effect and its end commit together: exactly once, whatever happens."""
    with begun(job):
        async with job.transaction() as conn:
            await conn.execute("insert into chaos_exact (job_id, token) values (%s, %s)", (job.id, job.token))


@handler("c.hold", max_attempts=50)
async def hold(job: Job, seconds: float) -> None:
    """Like `exact`, but keep the connection for a while. Many of these jobs exhaust the pool."""
    with begun(job):
        async with job.transaction() as conn:
            await conn.execute("insert into chaos_exact (job_id, token) values (%s, %s)", (job.id, job.token))
            await asyncio.sleep(seconds)


@handler("c.broken", max_attempts=3)
async def broken(job: Job) -> None:
    with begun(job):
        raise RuntimeError("always fails")


@handler("c.poison", max_crashes=2)
def poison(job: Job) -> None:
    """Kills its worker, each time."""
    begin(job)
    os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(60)


@handler("c.stubborn", timeout=0.3, kill_after=0.3, max_attempts=2)
def stubborn(job: Job) -> None:
    """Ignores its time limit: its worker is killed for it."""
    begin(job)
    time.sleep(3600)
