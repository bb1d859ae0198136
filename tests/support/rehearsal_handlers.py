"""Handlers whose retries are rehearsed. They write to the table `writes`, and some do what a rehearsal must survive."""

import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

import psycopg

from supervisor import Backoff, Cancel, Job, Retry, Snooze, Unavailable, handler

OPEN_FILE = os.open(os.environ.get("REHEARSAL_OPEN_FILE", os.devnull), os.O_WRONLY | os.O_CREAT)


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

    def write(conn: psycopg.Connection[Any]) -> None:
        conn.execute("insert into writes (n) values (%s)", [n])

    job.step_transaction("write", write)
    judge(n)


@handler("r.connects")
def connects(n: int = 0) -> None:
    """Write on a connection of its own, which no rollback would undo."""
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        conn.execute("insert into writes (n) values (%s)", [n])


@handler("r.httpx")
async def calls_with_httpx() -> None:
    import httpx

    async with httpx.AsyncClient(trust_env=False) as client:
        await client.get("http://127.0.0.1:1/")


@handler("r.connects_if_possible")
def connects_if_possible() -> None:
    with contextlib.suppress(psycopg.Error):
        connects()


@handler("r.deferred")
def deferred(job: Job, first: str, last: str) -> None:
    statements: Any = (first, last)

    def execute_first(conn: psycopg.Connection[Any]) -> None:
        conn.execute(statements[0])

    job.step_transaction("first", execute_first)
    with job.transaction() as conn:
        conn.execute(statements[1])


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


@handler("r.later")
def later(job: Job, how: str) -> None:
    if how == "pause":
        job.step("charge", judge, 7, attempts=3, backoff=Backoff(60, 60))
    if how == "snooze":
        raise Snooze(60)
    job.sleep("nap", 60)


@handler("r.files")
def files(how: str, path: Path) -> None:
    def caught() -> None:
        with contextlib.suppress(OSError):
            path.unlink()

    def temporary() -> None:
        path.parent.mkdir(exist_ok=True)
        Path(os.devnull).write_text("nothing")
        with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile():
            shutil.copy(path, directory)

    def temporary_program() -> None:
        with tempfile.TemporaryDirectory() as directory:
            subprocess.run(["cp", shutil.copy(path, directory), f"{directory}/again"], check=True)

    def library_caught() -> None:
        with contextlib.suppress(sqlite3.Error):
            sqlite3.connect(path.with_name("db")).execute("create table t (n)")

    {
        "remove": path.unlink,
        "write": lambda: path.write_text(""),
        "create": path.with_name("new").touch,
        "move": lambda: shutil.move(path, tempfile.gettempdir()),
        "chmod": lambda: path.chmod(0),
        "rmtree": lambda: shutil.rmtree(path.parent),
        "caught": caught,
        "temporary": temporary,
        "temporary, by a program": temporary_program,
        "library, caught": library_caught,
        "unchecked program": lambda: subprocess.run(["cp", path, path.with_name("copy")], check=False),
        "mode, by a program": lambda: subprocess.run(["chmod", "600", path], check=True),
        "open file": lambda: os.write(OPEN_FILE, b"a line"),
        "program": lambda: subprocess.run(["rm", path], check=True),
        "library": lambda: sqlite3.connect(path.with_name("db")).execute("create table t (n)"),
    }[how]()
