"""What the jobs do. It runs in the peers' own environments, so it needs only psycopg and SQLAlchemy.

    compute       keeps the interpreter busy for so much processor time
    http          waits for a slow server on loopback
    transaction   inserts a row, and keeps its transaction open for so long
    orm           makes many short queries through SQLAlchemy (orm.py)
    urgent        does nothing, with a higher priority

Each job ends by appending its number, its process and the time to the file in BENCH_NOTES.
"""

import asyncio
import http.client
import json
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import psycopg

from bench.peers.ordinary.orm import read_accounts

Spec = tuple[str, int, int]
BROKER: Final = os.environ.get("BENCH_BROKER", "")
CORES: Final = int(os.environ.get("BENCH_CORES", "1"))
WRITE: Final = "insert into effect (n) select %s from pg_sleep(%s / 1000.0)"

_DATABASE: Final = os.environ.get("BENCH_DATABASE", "")
_OPTIONS: Final[dict[str, Any]] = {"prepare_threshold": None} if os.environ.get("BENCH_POOLED") else {}
_threads: Final = ThreadPoolExecutor(1000)  # the default pool has fewer threads than a queue has slots
_idle: Final[list[psycopg.Connection[Any]]] = []
_idle_async: Final[list[psycopg.AsyncConnection[Any]]] = []


def perform(kind: str, n: int, ms: int) -> None:
    """Run a job with blocking calls. Connections to the database are kept for the next job."""
    if kind == "compute":
        _compute(ms)
    elif kind == "orm":
        read_accounts(ms)
    elif kind == "http":
        client = http.client.HTTPConnection("127.0.0.1", int(os.environ["BENCH_HTTP_PORT"]))
        client.request("GET", f"/{ms}")
        client.getresponse().read()
        client.close()
    elif kind == "transaction":
        try:
            conn = _idle.pop()
        except IndexError:
            conn = psycopg.connect(_DATABASE, **_OPTIONS)
        conn.execute(WRITE, (n, ms))
        conn.commit()
        _idle.append(conn)
    note(n)


async def perform_async(kind: str, n: int, ms: int) -> None:
    """Do what `perform` does, without blocking the event loop."""
    if kind == "compute":
        await asyncio.to_thread(_compute, ms)
    elif kind == "orm":
        await asyncio.get_running_loop().run_in_executor(_threads, read_accounts, ms)
    elif kind == "http":
        reader, writer = await asyncio.open_connection("127.0.0.1", int(os.environ["BENCH_HTTP_PORT"]))
        writer.write(f"GET /{ms} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())
        await reader.read()
        writer.close()
    elif kind == "transaction":
        conn = _idle_async.pop() if _idle_async else await psycopg.AsyncConnection.connect(_DATABASE, **_OPTIONS)
        await conn.execute(WRITE, (n, ms))
        await conn.commit()
        _idle_async.append(conn)
    note(n)


def _compute(ms: int) -> None:
    end = time.thread_time() + ms / 1000
    while time.thread_time() < end:
        sum(range(2000))


def note(n: int) -> None:
    """Record that job *n* has finished."""
    with open(os.environ["BENCH_NOTES"], "a") as file:
        file.write(f"{n} {os.getpid()} {time.monotonic()}\n")


def requests() -> Iterator[list[Spec]]:
    """Yield each list of jobs that the bench wants enqueued, and tell it when that is done."""
    print("ready", flush=True)
    for line in sys.stdin:
        yield json.loads(line)
        print("enqueued", flush=True)


def fork_for_each_core() -> None:
    """Return in as many processes as there are cores."""
    for _ in range(CORES - 1):
        if os.fork() == 0:
            return
