"""Handlers that use an object which belongs to its thread, and a module from the folder LAZY/vendor."""

import asyncio
import importlib
import os
import sqlite3
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from supervisor import Batch, handler, on_worker_start, on_worker_stop

FOLDER = Path(os.environ["LAZY"])
sys.path.insert(0, str(FOLDER / "vendor"))


def note(conn: sqlite3.Connection, what: str) -> None:
    conn.execute(importlib.import_module("vendored").QUERY)
    with (FOLDER / "notes").open("a") as file:
        file.write(f"{what}\n")


@on_worker_start(lazy=True)
def index() -> Iterator[sqlite3.Connection]:
    asyncio.run(asyncio.sleep(0))  # fails on an event loop
    conn = sqlite3.connect(":memory:")
    asyncio._set_running_loop(loop := asyncio.new_event_loop())  # as Playwright does
    yield conn
    assert asyncio.get_running_loop() is loop
    asyncio._set_running_loop(None)
    loop.close()
    note(conn, "closed")
    conn.close()


@on_worker_start(lazy=True)
def unused() -> None:
    raise FileNotFoundError("no weights")


@on_worker_stop
def save(conn: sqlite3.Connection = index.provided) -> None:
    note(conn, "saved")


@dataclass
class Text:
    words: str = ""


@handler("bound.warm", isolated="reuse", max_processes=1, max_attempts=1)
def warm(conn: sqlite3.Connection = index.provided) -> None:
    note(conn, "used")


@handler("bound.main", isolated="reuse", main_thread=True, max_processes=1, max_attempts=1)
def in_main(conn: sqlite3.Connection = index.provided) -> None:
    note(conn, "used")


@handler("bound.batch", isolated=True, batch=2, max_attempts=1)
def together(texts: Batch[Text], conn: sqlite3.Connection = index.provided) -> None:
    note(conn, "used")
