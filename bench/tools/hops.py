"""Times each step between a commit and the start of a handler separately, on an idle system.

    notice    a notification, from the return of its commit to the callback in the listening process
    wake      a packet over a socket pair to another process that sleeps, as a parent wakes a worker
    trip      the shortest round trip to the server: `select 1` by asyncpg
    claim     one job of the plain table, as the bare loop claims it
    work      one job of the queue, as a worker finds it in its lane
    by id     the same, as an idle worker claims a job that its wake-up has named

Each step follows a pause, as in `latency`. Cold processors and caches cause most of its cost: without pauses the steps
take a fraction of the time. So latency depends on the number of steps and on how much code and data each touches.
"""

import asyncio
import json
import random
import secrets
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Final

import asyncpg
import psycopg
import uvloop

from bench.tools.pgbench import CLAIM, TABLE
from bench.tools.stats import percentile
from supervisor.db.connections.service_connection import ServiceConnection
from supervisor.db.queries import sessions as sessions_sql
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Lane, Mark

STEPS: Final = ("notice", "wake", "trip", "claim", "work", "by id")
_WARM: Final = 10
_SCHEMA: Final = "supervisor"
_CHANNEL: Final = "bench_hops"


def measure(url: str, count: int, pause_ms: tuple[float, float]) -> dict[str, float]:
    """Return the median milliseconds of each step over *count* runs. *url* is a migrated database."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(TABLE)
    found = uvloop.run(_all(url, count + _WARM, (pause_ms[0] / 1000, pause_ms[1] / 1000)))
    return {step: percentile(took[_WARM:], 50) for step, took in found.items()}


async def _all(url: str, count: int, pause_s: tuple[float, float]) -> dict[str, list[float]]:
    conn = await asyncpg.connect(url)
    house = await ServiceConnection.connect(url, autocommit=True)
    try:
        return {
            "notice": await _notice(url, count, pause_s),
            "wake": await _wake(count, pause_s),
            "trip": await _timed(count, pause_s, (await conn.prepare("select 1")).fetch),
            "claim": await _claim(conn, count, pause_s),
            **await _work(house, count, pause_s),
        }
    finally:
        await conn.close()
        await house.close()


async def _timed(
    count: int,
    pause_s: tuple[float, float],
    step: Callable[[], Awaitable[object]],
    before: Callable[[], Awaitable[object]] | None = None,
) -> list[float]:
    took = []
    for _ in range(count):
        if before is not None:
            await before()
        await asyncio.sleep(random.uniform(*pause_s))
        began = time.perf_counter()
        await step()
        took.append((time.perf_counter() - began) * 1000)
    return took


async def _claim(conn: asyncpg.Connection, count: int, pause_s: tuple[float, float]) -> list[float]:
    claim = await conn.prepare(CLAIM.format(batch=50, client="0") + " select id, kind, payload from claimed")
    other = await conn.prepare("insert into plain_job (kind, payload) values ('bench.noop', '{}')")
    return await _timed(count, pause_s, claim.fetch, other.fetch)


async def _work(conn: ServiceConnection, count: int, pause_s: tuple[float, float]) -> dict[str, list[float]]:
    session, lanes, marks = secrets.randbits(62) | 1, [Lane("default", 0)], [Mark()]
    await sessions_sql.open_session(conn, _SCHEMA, session=session, parent=1, name="bench", lease_s=86_400.0)

    async def work() -> None:
        answer = await worker_sql.work(
            conn, _SCHEMA, session=session, keep=1, lanes=lanes, marks=marks, limit=10, lookback_s=0.25
        )
        if len(answer.jobs) != 1:
            raise RuntimeError(f"a claim of one job brought {len(answer.jobs)}")
        marks[0] = answer.marks[0]

    added: list[int] = []

    async def add() -> None:
        found = await conn.execute("select id from supervisor.enqueue('bench.noop', '{}')")
        added[:] = [job async for (job,) in found]

    async def by_id() -> None:
        if await worker_sql.claim_one(conn, _SCHEMA, session=session, job_id=added[0]) is None:
            raise RuntimeError(f"job {added[0]} could not be claimed by its id")

    took = {"work": await _timed(count, pause_s, work, add), "by id": await _timed(count, pause_s, by_id, add)}
    await conn.execute("delete from supervisor.job")
    await sessions_sql.close_session(conn, _SCHEMA, session=session)
    return took


async def _notice(url: str, count: int, pause_s: tuple[float, float]) -> list[float]:
    heard: list[int] = []
    ear = await asyncpg.connect(url)
    await ear.add_listener(_CHANNEL, lambda *_: heard.append(time.monotonic_ns()))
    child = await asyncio.create_subprocess_exec(
        *_command("notify", url, str(count), *map(str, pause_s)), stdout=asyncio.subprocess.PIPE
    )
    output, _ = await child.communicate()
    sent: list[int] = json.loads(output)
    deadline = time.monotonic() + 10
    while len(heard) < count:
        if time.monotonic() > deadline:
            raise RuntimeError(f"{len(heard)} of {count} notifications came")
        await asyncio.sleep(0.01)
    await ear.close()
    # A notification may overtake the commit's answer to its sender.
    return [max(0.0, (at - began) / 1e6) for began, at in zip(sent, heard, strict=True)]


async def _wake(count: int, pause_s: tuple[float, float]) -> list[float]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        child = await asyncio.create_subprocess_exec(
            *_command("sleep", str(theirs.fileno()), str(count)),
            stdout=asyncio.subprocess.PIPE, pass_fds=(theirs.fileno(),),
        )  # fmt: skip
        await asyncio.get_running_loop().run_in_executor(None, ours.recv, 1)  # the child is ready
        sent = []
        for _ in range(count):
            await asyncio.sleep(random.uniform(*pause_s))
            sent.append(time.monotonic_ns())
            ours.send(b".")
        output, _ = await child.communicate()
    heard: list[int] = json.loads(output)
    return [(at - began) / 1e6 for began, at in zip(sent, heard, strict=True)]


def _command(*words: str) -> tuple[str, ...]:
    return (sys.executable, "-m", "bench.tools.hops", *words)


def _notify(url: str, count: int, least_s: float, most_s: float) -> list[int]:
    sent = []
    with psycopg.connect(url, autocommit=True) as conn:
        for _ in range(count):
            time.sleep(random.uniform(least_s, most_s))
            conn.execute("select pg_notify(%s, '')", (_CHANNEL,), prepare=True)
            sent.append(time.monotonic_ns())
    return sent


async def _sleep(descriptor: int, count: int) -> list[int]:
    sock = socket.socket(fileno=descriptor)
    sock.setblocking(False)
    heard: list[int] = []
    done = asyncio.Event()

    def readable() -> None:
        heard.append(time.monotonic_ns())
        sock.recv(1)
        if len(heard) == count:
            done.set()

    asyncio.get_running_loop().add_reader(sock, readable)
    sock.send(b".")
    await done.wait()
    return heard


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["notify", url, count, least, most]:
            print(json.dumps(_notify(url, int(count), float(least), float(most))))
        case ["sleep", descriptor, count]:
            print(json.dumps(uvloop.run(_sleep(int(descriptor), int(count)))))
