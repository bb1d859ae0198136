"""A connection that waits without a timer behaves like the driver's own."""

import asyncio

import psycopg
import pytest

from supervisor.db.connections import short_waits
from supervisor.db.connections.service_connection import hang_up
from supervisor.db.connections.short_waits import ShortWaits
from tests.support.waiting import wait_until_async

BLOCKED = "select count(*) from pg_stat_activity where pid = %s and wait_event = 'advisory'"


@pytest.fixture(params=["driver", "short", "late"])
def connect(request, db, monkeypatch):
    """Opens a connection in a transaction. With "late", the driver takes over each wait that is not over at once."""
    monkeypatch.setattr(short_waits, "_SHORT_S", 0 if request.param == "late" else 3600)

    async def opened():
        conn = await (psycopg.AsyncConnection if request.param == "driver" else ShortWaits).connect(db.conninfo)
        await conn.execute("select")
        return conn

    return opened


async def blocked(db, conn):
    """Return a task whose statement waits on the server, and the connection that blocks it."""
    holder, pid = db.connect(), conn.info.backend_pid
    holder.execute("select pg_advisory_lock(7)")
    task = asyncio.create_task(conn.execute("select 1, pg_advisory_xact_lock(7)"))
    await wait_until_async(lambda: db.value(BLOCKED, [pid]))
    return task, holder


async def test_small_and_large_statements_and_errors(connect):
    async with await connect() as conn:
        for text in ("x", "x" * 5_000_000):
            assert await (await conn.execute("select %s::text", [text])).fetchone() == (text,)
        assert [row async for row in conn.cursor().stream("select generate_series(1, 2)")] == [(1,), (2,)]
        with pytest.raises(psycopg.errors.DivisionByZero):
            await conn.execute("select 1 / 0")


async def test_a_late_reply_arrives(db, connect):
    async with await connect() as conn:
        task, holder = await blocked(db, conn)
        holder.close()
        assert await (await task).fetchone() == (1, "")


async def test_a_cancelled_task_cancels_its_statement_and_keeps_the_connection(db, connect):
    async with await connect() as conn:
        task, _ = await blocked(db, conn)
        task.cancel()
        await asyncio.wait([task])
        assert (task.cancelled(), conn.info.transaction_status.name) == (True, "INERROR")
        await conn.rollback()
        assert await (await conn.execute("select 2")).fetchone() == (2,)


async def test_a_broken_connection_ends_the_wait(db, connect):
    async with await connect() as conn:
        task, _ = await blocked(db, conn)
        hang_up(conn)
        with pytest.raises(psycopg.OperationalError):
            await task


async def test_so_does_a_connection_that_another_task_closes(db):
    conn = await ShortWaits.connect(db.conninfo)
    await conn.execute("select")
    task, _ = await blocked(db, conn)
    await conn.close()
    with pytest.raises(psycopg.OperationalError):
        await task


async def test_quick_statements_share_a_timer(db, monkeypatch):
    monkeypatch.setattr(short_waits, "_SHORT_S", 3600)
    async with await ShortWaits.connect(db.conninfo) as conn:
        await conn.execute("select")
        loop, timers = asyncio.get_running_loop(), []
        call_later = loop.call_later
        with monkeypatch.context() as patched:
            patched.setattr(loop, "call_later", lambda *given, **more: timers.append(1) or call_later(*given, **more))
            for _ in range(20):
                await conn.execute("select")
        assert len(timers) == 1
