"""Loops without a queue that do the least which a kind of job needs. They empty the plain table (pgbench.py).

    transaction   psycopg, 2 connections a process: begin, the handler's insert, delete one row by its key, commit
    one by one    asyncpg, one connection: claim one row, commit, delete it, commit

A process connects and says so. For each line "first last" on its input it then removes its part of the rows with these
ids, and says so again.
"""

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from types import TracebackType
from typing import Final, Self

import asyncpg
import psycopg
import uvloop

from bench.tools.pgbench import CLAIM
from bench.tools.service import ROOT
from bench.tools.workload import EFFECT

TRANSACTION: Final = "transaction"
ONE_BY_ONE: Final = "one by one"
_CONNECTIONS: Final = 2

_Loop = Callable[[Iterator[int]], Awaitable[None]]


class Floor:
    """The *processes* of the loop *name*. They are connected inside the block."""

    def __init__(self, name: str, url: str, processes: int) -> None:
        self._name = name
        self._commands = [
            [sys.executable, "-m", "bench.tools.floors", name, url, str(number), str(processes)]
            for number in range(processes)
        ]

    def __enter__(self) -> Self:
        self._processes = [
            subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            for command in self._commands
        ]
        self._wait()
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        for process in self._processes:
            process.kill()
            process.communicate(timeout=10)

    @property
    def pids(self) -> list[int]:
        """The ids of its processes."""
        return [process.pid for process in self._processes]

    def remove(self, first: int, last: int) -> None:
        """Let the loop remove the rows with these ids, and wait for that."""
        for process in self._processes:
            assert process.stdin is not None
            process.stdin.write(f"{first} {last}\n".encode())
        self._wait()

    def _wait(self) -> None:
        for process in self._processes:
            assert process.stdout is not None
            if not process.stdout.readline():
                raise RuntimeError(f"the loop {self._name!r} exited with {process.wait(10)}")


async def _transactions(url: str) -> _Loop:
    conn = await psycopg.AsyncConnection.connect(url, autocommit=True)

    async def loop(ids: Iterator[int]) -> None:
        for n in ids:
            async with conn.transaction():
                await conn.execute(EFFECT, [n])
                await conn.execute("delete from plain_job where id = %s", [n])

    return loop


async def _one_by_one(url: str) -> _Loop:
    conn = await asyncpg.connect(url)
    await conn.execute("set enable_seqscan = off")  # the plans are made while the table is small
    claim = await conn.prepare(CLAIM.format(batch=1, client="0") + " select id, kind, payload from claimed")
    delete = await conn.prepare("delete from plain_job where id = $1")
    await delete.fetch(0)  # ends the transaction that preparing has begun

    async def loop(ids: Iterator[int]) -> None:
        for _ in ids:
            [row] = await claim.fetch()
            await delete.fetch(row["id"])

    return loop


async def _serve(name: str, url: str, number: int, processes: int) -> None:
    loops = [await _transactions(url) for _ in range(_CONNECTIONS)] if name == TRANSACTION else [await _one_by_one(url)]
    print(flush=True)
    for line in sys.stdin:
        first, last = map(int, line.split())
        ids = iter(range(first + number, last + 1, processes))
        await asyncio.gather(*(loop(ids) for loop in loops))
        print(flush=True)


if __name__ == "__main__":
    uvloop.run(_serve(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
