"""Many clients that commit at once, and a count of the notifications that they cause."""

import re
import subprocess
import tempfile
import threading
from collections import Counter
from types import TracebackType
from typing import Any, Final, Self

import psycopg
from psycopg import sql

from tests.support.database import Database
from tests.support.servers import Server
from tests.support.sizes import FULL

CLIENTS = 64 if FULL else 16
SLICE_S, SLICES = (10, 6) if FULL else (1, 1)
SLICE_CLIENTS, SLICE_PER_S = CLIENTS if FULL else 4, 100  # only full size compares the rates of slices
FLOOD_S = 60 if FULL else 3
FLOOD_PER_S: Final = 1000
"""Commits of a short flood: what it shows does not need all that the machine can do."""


class Ear(threading.Thread):
    """Counts the notifications on a channel, by the second of their arrival.

    Args:
        channel: of supervisors; relays listen to "supervisor.outbox".
    """

    def __init__(self, db: Database, channel: str = "supervisor") -> None:
        super().__init__(name="ear", daemon=True)
        self._conn: psycopg.Connection[Any] = db.connect()
        self._conn.execute(sql.SQL("listen {}").format(sql.Identifier(channel)))
        self._over = threading.Event()
        self.heard = 0
        self.by_second: Counter[int] = Counter()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        self._over.set()
        self.join(10)

    def run(self) -> None:
        second = 0
        while not self._over.is_set():
            came = len(list(self._conn.notifies(timeout=1.0)))
            self.heard += came
            self.by_second[second] += came
            second += 1


def commits_per_s(
    server: Server, db: Database, call: str, clients: int, seconds: int, per_s: int = FLOOD_PER_S
) -> float:
    """Run pgbench. Each transaction inserts a row into `orders` and evaluates the SQL expression *call*.

    At full size the clients send one statement after the other, as fast as they can, like an application.
    At the default size they commit *per_s* times a second in all.
    """
    if FULL:
        write, pace = f"begin; insert into orders default values; select {call}; commit;", []
    else:
        write = f"with added as (insert into orders default values) select {call};"
        pace = ["--rate", str(per_s), "--protocol", "prepared"]
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as script:
        script.write(write)
        script.flush()
        done = subprocess.run(
            [
                str(server.program("pgbench")), "-n", "-c", str(clients), "-j", "2", "-T", str(seconds), *pace,
                "-f", script.name, db.conninfo,
            ],
            capture_output=True, text=True, check=False,
        )  # fmt: skip
    said = done.stdout + done.stderr
    tps = re.search(r"^tps = ([0-9.]+) \(without initial connection time\)", said, re.MULTILINE)
    assert done.returncode == 0, said
    assert tps is not None, said
    return float(tps[1])
