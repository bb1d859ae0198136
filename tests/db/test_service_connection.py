"""The service's own connections prepare statements once, and never wait for an abandoned answer."""

import asyncio
import gc
import select
import time
from typing import Any

import psycopg
import pytest

from supervisor.core.adapters.psycopg import async_transaction
from supervisor.core.db.arrays import quoted
from supervisor.core.db.connections.refusals import is_transient_sqlstate
from supervisor.core.db.connections.server_choice import AsyncServerConnection
from supervisor.core.db.connections.service_connection import PreparedStatement, ServiceConnection, prepared_statement
from supervisor.core.db.queries import worker as worker_sql
from tests.support.database import Database

ECHO = PreparedStatement("echo", b"select $1::bigint, $2::text, $3::timestamptz", ("number", "text", "at"))


async def connect(db: Database) -> ServiceConnection:
    return await ServiceConnection.connect(db.conninfo, autocommit=True)


async def statements(conn: ServiceConnection) -> list[str]:
    found = await conn.execute("select name from pg_prepared_statements order by prepare_time")
    return [name for (name,) in await found.fetchall()]


async def test_a_statement_is_prepared_once(db: Database) -> None:
    async with await connect(db) as conn:
        for number in (1, None, 3):
            [(found, text, at)] = await conn.fetch(ECHO, {"number": number, "text": 'a"b', "at": "epoch"})
            assert (found, text, at.timestamp()) == (number, 'a"b', 0.0)
        assert await statements(conn) == ["echo 1"]


async def test_behind_a_pooler_nothing_is_prepared(db: Database) -> None:
    async with await connect(db) as conn:
        conn.prepare_threshold = None
        assert (await conn.fetch(ECHO, {"number": 7, "text": "", "at": "epoch"}))[0][0] == 7
        assert await statements(conn) == []


async def test_a_statement_that_was_forgotten_is_prepared_again(db: Database) -> None:
    async with await connect(db) as conn:
        await conn.fetch(ECHO, {"number": 7, "text": "", "at": "epoch"})
        await conn.execute("deallocate all")
        with pytest.raises(psycopg.errors.InvalidSqlStatementName) as refused:
            await conn.fetch(ECHO, {"number": 7, "text": "", "at": "epoch"})
        assert is_transient_sqlstate(refused.value.sqlstate), "else the job whose step met this would be dead"
        assert (await conn.fetch(ECHO, {"number": 8, "text": "", "at": "epoch"}))[0][0] == 8


async def test_a_statement_whose_result_type_changed_is_prepared_again(db: Database) -> None:
    async with await connect(db) as conn:
        await conn.execute("create table public.shape (a int)")
        await conn.execute("insert into public.shape values (1)")
        look = PreparedStatement("look", b"select * from public.shape", ())
        assert await conn.fetch(look, {}) == [(1,)]
        await conn.execute("alter table public.shape add b int default 2")
        with pytest.raises(psycopg.errors.FeatureNotSupported):
            await conn.fetch(look, {})
        assert await conn.fetch(look, {}) == [(1, 2)]


async def test_a_refused_statement_leaves_the_connection_usable(db: Database) -> None:
    async with await connect(db) as conn:
        with pytest.raises(psycopg.DatabaseError) as caught:
            await worker_sql.work(conn, "supervisor", session=404, keep=1)
        assert caught.value.sqlstate == "QS001"
        assert (await conn.fetch(ECHO, {"number": 1, "text": "", "at": "epoch"}))[0][0] == 1


async def test_a_cancelled_call_does_not_wait_for_the_server(db: Database) -> None:
    """The driver would cancel the statement and wait for that: a frozen server answers neither."""
    async with await connect(db) as conn:
        sleep = PreparedStatement("sleep", b"select pg_sleep($1)", ("s",))
        waiting = asyncio.create_task(conn.fetch(sleep, {"s": 60}))
        pid = conn.info.backend_pid
        watch = db.connect()
        deadline = time.monotonic() + 10
        while watch.execute("select state from pg_stat_activity where pid = %s", [pid]).fetchone() != ("active",):
            assert time.monotonic() < deadline
            await asyncio.sleep(0.01)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.wait_for(waiting, 1.0)
        assert conn.closed


@pytest.mark.parametrize("kind", [ServiceConnection, AsyncServerConnection])
@pytest.mark.parametrize("turns", range(6))
async def test_a_cancellation_that_comes_with_the_answer_is_not_lost(db: Database, kind: Any, turns: int) -> None:
    async def use() -> None:
        await conn.execute("select")
        await asyncio.Event().wait()

    async with await kind.connect(db.conninfo, autocommit=True) as conn:
        using = asyncio.create_task(use())
        await asyncio.sleep(0)
        select.select([conn.fileno()], [], [], 10)
        for _ in range(turns):
            await asyncio.sleep(0)
        using.cancel()
        await asyncio.wait([using], timeout=10)
        assert using.cancelled()
        assert conn.closed or (await (await conn.execute("select 7")).fetchall()) == [(7,)]


async def test_a_cancellation_is_not_lost_at_any_point_of_connecting(db: Database) -> None:
    """A service that was stopped during its start once ran on for ever."""
    connected = asyncio.Event()

    async def use() -> None:
        async with await connect(db):
            connected.set()
            await asyncio.Event().wait()

    turns = 0
    while not connected.is_set():
        turns += 1
        using = asyncio.create_task(use())
        for _ in range(turns):
            time.sleep(0.002)  # so that the server's answer is there at most turns
            await asyncio.sleep(0)
        using.cancel()
        await asyncio.wait([using], timeout=10)
        assert using.cancelled(), f"after {turns} turns of the loop"
    gc.collect()  # older drivers leave a half-open connection to this, and the server would wait for it


async def test_a_wait_for_notifications_ends_at_its_timeout(db: Database) -> None:
    async with await connect(db) as conn, asyncio.timeout(10):
        assert [notice async for notice in conn.notifies(timeout=0.01)] == []


async def test_a_block_that_is_cancelled_at_its_start_leaves_nothing_open(db: Database) -> None:
    async def use() -> None:
        async with async_transaction(conn):
            await asyncio.Event().wait()

    async with await AsyncServerConnection.connect(db.conninfo) as conn:
        using = asyncio.create_task(use())
        await asyncio.sleep(0)
        using.cancel()
        await asyncio.wait([using], timeout=10)
        assert using.cancelled()
        assert conn.info.transaction_status == psycopg.pq.TransactionStatus.IDLE
        await conn.commit()


def test_parameters_are_numbered_by_their_first_place() -> None:
    made = prepared_statement("work", "supervisor")
    assert made.parameters[0] == "session"
    assert b"%(" not in made.text
    assert len(made.parameters) == len(set(made.parameters)) == made.text.count(b"$")


async def test_a_statement_and_an_answer_may_exceed_the_buffers_of_the_socket(db: Database) -> None:
    async with await connect(db) as conn:
        text = "x" * 8_000_000
        assert (await conn.fetch(ECHO, {"number": 1, "text": text, "at": "epoch"}))[0][1] == text


async def test_the_server_reads_an_array_of_any_texts_as_it_was_given(db: Database) -> None:
    odd = [None, "", "null", "NULL", ' a "b", {c} ', "\\", "\\n", '\\"', "é\u2028😀/", *map(chr, range(1, 160))]
    echo = PreparedStatement("texts", b"select $1::text[]", ("texts",))
    async with await connect(db) as conn:
        for texts in ([], odd, *([one, None, '"'] for one in odd)):
            assert await conn.fetch(echo, {"texts": quoted(texts)}) == [(texts,)]
