"""Streams in a running service: live readers on each source, while workers and readers are killed."""

import asyncio
import os
import random
import signal
import statistics
import time
from collections import Counter
from contextlib import aclosing, suppress

import asyncpg
import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool

from supervisor import Results, StreamEnd, TakenBack, cancel_jobs, enqueue, result_of, send, stream_of
from tests.support.sizes import FULL, within
from tests.support.streams import Screen
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HANDLERS = "tests.workflows.talking_handlers"
KILLS = 500 if FULL else 8
"""Of workers, and at least as many of readers."""
_AT_ONCE = 4
_WRITING = """
select j.locked_by from supervisor.stream_part p join supervisor.jobs j on j.id = p.job_id
 where p.state = 'open' and j.status = 'running' order by random() limit 1"""


async def read_to_the_end(source, job, kills):
    """Read with readers that are killed after some events. Each next one has only what its predecessor has shown."""
    screen = Screen(None, job)

    async def read(enough):
        async with aclosing(stream_of(source, job, after=screen.offset, timeout=60)) as events:
            async for event in events:
                screen.take(event)
                if random.random() < 0.1:
                    enough.set()

    while not (screen.events and isinstance(screen.events[-1], StreamEnd)):
        enough = asyncio.Event()
        reader, killer = asyncio.create_task(read(enough)), asyncio.create_task(enough.wait())
        await asyncio.wait([reader, killer], return_when=asyncio.FIRST_COMPLETED)
        killer.cancel()
        kills["readers"] += reader.cancel()
        with suppress(asyncio.CancelledError):
            await reader
    return screen


@pytest.mark.timeout(1800 if FULL else 120)
async def test_each_reader_ends_with_the_text_of_the_stored_steps(db, service):
    running, conn = (
        service(handlers=HANDLERS, processes=2, retry_base_s=0.01, retry_cap_s=0.1, restart_budget=10_000),
        db.connect(),
    )
    kills, screens = Counter(), []

    async def ask(results, pool):
        while kills["workers"] < KILLS:
            job = enqueue(conn, random.choice(["talk.model", "talk.lines"])).id
            read = await asyncio.gather(*(read_to_the_end(source, job, kills) for source in (results, results, pool)))
            assert [one.text for one in read] == [await results.of(job, timeout=10)] * 3
            screens.extend(read)

    async def kill():
        """Kill a worker that is writing."""
        last = None
        while kills["workers"] < KILLS:
            await asyncio.sleep(random.uniform(0.05, 0.4))
            name = await asyncio.to_thread(wait_until, lambda: db.rows(_WRITING), 30, "a worker writes")
            pid = running.workers(extra=True).get(int(name[0][0].rpartition("/")[2]))
            if pid not in (None, last):
                with suppress(ProcessLookupError):
                    os.kill(last := pid, signal.SIGKILL)
                    kills["workers"] += 1
                if kills["workers"] % 4 == 0:
                    db.terminate_sessions("pg-supervisor results")

    pool = AsyncConnectionPool(db.conninfo, min_size=_AT_ONCE, open=False)
    async with Results(db.conninfo) as results, pool, asyncio.TaskGroup() as group:
        group.create_task(kill())
        for _ in range(_AT_ONCE):
            group.create_task(ask(results, pool))
    taken_back = sum(isinstance(event, TakenBack) for one in screens for event in one.events)
    print(f"kills: {dict(kills)}; readers: {len(screens)}; parts taken back from them: {taken_back}")
    assert kills["readers"] >= KILLS
    assert taken_back >= KILLS // 2


def test_chunks_come_by_notification_while_their_step_runs_on_each_source(db, service, monkeypatch):
    monkeypatch.setattr("supervisor.core.db.queries.streams._PAUSE_S", (600, 600))
    service(handlers=HANDLERS, processes=1)
    conn, pauses = db.connect(), [0.2] * 20 if FULL else [0.0, 0.05]

    def blocking(events):
        return asyncio.to_thread(next, events)

    async def follow(source, next_of):
        job = enqueue(conn, "talk.clock").id
        registered = "select exists (select from supervisor.awaited where job_id = %s)"
        events, late = stream_of(source, job, timeout=30), []
        first = asyncio.ensure_future(next_of(events))
        await asyncio.to_thread(db.wait_for, registered, True, params=[job])
        send(conn, job, "pauses", pauses)
        for number in range(len(pauses)):
            event = await (next_of(events) if number else first)
            late.append(time.time() - event.value)
        cancel_jobs(conn, [job])
        assert [await next_of(events), await next_of(events)] == [
            TakenBack(len(pauses) + 1, 1), StreamEnd(len(pauses) + 1, "cancelled"),
        ]  # fmt: skip
        if next_of is anext:
            await events.aclose()
        print(
            f"{type(source).__name__}: median {statistics.median(late) * 1000:.1f} ms, most {max(late) * 1000:.1f} ms"
        )
        assert max(late) < within(0.05)

    async def each():
        with Results(db.conninfo) as threaded, ConnectionPool(db.conninfo, min_size=1, open=True) as pool:
            for source in (db.connect(), threaded, pool):
                await follow(source, blocking)
        info = psycopg.conninfo.conninfo_to_dict(db.conninfo)
        other = await asyncpg.connect(
            host=info["host"],
            port=info["port"],
            user=info["user"],
            password=info.get("password"),
            database=info["dbname"],
        )
        async with Results(db.conninfo) as results, await psycopg.AsyncConnection.connect(db.conninfo) as own:
            for source in (own, other, results, db.conninfo):
                await follow(source, anext)
        await other.close()

    asyncio.run(each())


def test_a_producer_reads_a_stream_of_a_service_without_a_history(db, roles, service):
    roles.make()
    service(handlers=HANDLERS, processes=1, database_url=roles.login("worker"), keep_history_days=0)
    with psycopg.connect(roles.login("producer"), autocommit=True) as conn:
        job = enqueue(conn, "talk.lines")
        answer = result_of(conn, job, timeout=30)
        assert Screen(conn, job).read() == answer
