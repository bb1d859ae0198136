"""A connection that a handler borrows has nothing that an earlier handler has set, and commits only a held job."""

import asyncio
import math
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader
from psycopg_pool import PoolTimeout

from supervisor.core.db.connections import lent_connection, pool_limits
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.queries.last_statement import send_last, send_last_sync
from supervisor.errors import LeaseLost
from tests.support.database import Database
from tests.support.pooled_sessions import claimed, ending, of_one
from tests.support.queue import Held, close_session
from tests.support.waiting import wait_until, wait_until_async

STATE = """
select pg_backend_pid(), current_user, current_setting('search_path'), current_setting('timezone'),
       current_setting('lock_timeout'), coalesce(current_setting('shop.tenant', true), '')
"""
CHANGES = ("search_path to tenant", "timezone to 'Asia/Tokyo'", "lock_timeout to 7000", "shop.tenant to 'a'")


async def test_settings_and_the_role_end_with_the_checkout(db: Database) -> None:
    db.execute(f"alter database {db.name} set lock_timeout = '3s'")
    change = "".join(f"set {one};" for one in (*CHANGES, "role pg_database_owner")).encode()
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    seen = []
    try:
        for _ in range(2):
            async with pools.connection() as lent:
                seen.append(await (await lent.execute(STATE)).fetchone())
                await lent.execute(change)
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                seen.append(sync.execute(STATE).fetchone())
                sync.execute(change)
    finally:
        await pools.close()
    assert seen[2:] == seen[:2]
    assert [row[4] for row in seen] == ["0"] * 4


@pytest.mark.parametrize("fails", [False, True])
async def test_session_advisory_locks_end_with_the_checkout(db: Database, fails: bool) -> None:
    """After an error a handler cannot unlock, and a job on another connection would wait for ever."""
    take = "select pg_advisory_lock(43); listen news" + "; select 1 / 0" * fails
    held = "select count(*) from pg_locks l join pg_database d on d.oid = l.database where objid = 43 and datname = %s"
    async with of_one(db) as pools:
        with suppress(psycopg.DataError):
            async with pools.connection() as lent:
                await lent.execute(take.encode())
        assert db.value(held, [db.name]) == 0
        with suppress(psycopg.DataError), pools.sync_connection(math.inf, lambda _: None) as sync:
            pid = sync.info.backend_pid
            sync.add_notice_handler(print)
            sync.execute(take.encode())
        assert db.value(held, [db.name]) == 0
        with pools.sync_connection(math.inf, lambda _: None) as sync:
            assert sync.execute("select pg_listening_channels()").fetchall() == []
            assert (sync.info.backend_pid, sync._notice_handlers) == (pid, [])


async def test_a_temporary_table_may_have_other_columns_than_that_of_earlier_handlers(db: Database) -> None:
    async with of_one(db) as pools:
        for kind in ["int"] * 8 + ["text"]:
            async with pools.connection() as lent:
                await lent.execute(f"create temp table stage on commit drop as select '1'::{kind}".encode())
                found = await (await lent.execute("select * from stage")).fetchall()
    assert found == [("1",)]


async def test_row_and_cursor_factories_end_with_the_checkout(db: Database) -> None:
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    seen = []
    try:
        for _ in range(2):
            async with pools.connection() as lent:
                seen.append(await (await lent.execute("select %s as total", [42])).fetchone())
                lent.row_factory, lent.cursor_factory = dict_row, psycopg.AsyncRawCursor
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                seen.append(sync.execute("select %s as total", [42]).fetchone())
                sync.row_factory, sync.cursor_factory = dict_row, psycopg.RawCursor
    finally:
        await pools.close()
    assert seen == [(42,)] * 4


async def test_registered_adapters_end_with_the_checkout(db: Database) -> None:
    async with of_one(db) as pools:
        seen = []
        for _ in range(2):
            async with pools.connection() as lent:
                seen.append(await (await lent.execute("select 42")).fetchone())
                lent.adapters.register_loader("int4", TextLoader)
                seen.append(await (await lent.execute("select 42")).fetchone())
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                seen.append(sync.execute("select 42").fetchone())
                sync.adapters.register_loader("int4", TextLoader)
        assert seen == [(42,), ("42",), (42,)] * 2


async def test_a_checkout_that_begins_with_the_previous_commit_is_reset_too(db: Database) -> None:
    async with of_one(db) as pools:
        holder, jobs = claimed(db, 4)
        seen, ahead = [], []

        async def run(job: Held) -> None:
            async with pools.connection() as lent:
                seen.append(await (await lent.execute(STATE)).fetchone())
                await lent.execute("".join(f"set {one};" for one in CHANGES).encode())
                lent.row_factory = dict_row
                if job is jobs[2]:
                    raise psycopg.Rollback
                assert await send_last(lent, db.schema, ending(holder, job))
                ahead.append(lent.begun_ahead)

        await asyncio.gather(*map(run, jobs))
        assert ahead == [True, True, False], "nobody waits for the last one"
        assert len(set(seen)) == 1
        assert db.statuses() == {"done": 3, "running": 1}


@pytest.mark.parametrize("result", [None, '"é"'])
@pytest.mark.parametrize("pipeline", [True, False])
async def test_a_commit_sent_with_the_ack_happens_only_if_the_job_is_held(
    db: Database, result: str | None, pipeline: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with of_one(db) as pools:
        monkeypatch.setattr(lent_connection, "_HAS_PIPELINE", pipeline)
        holder, [stale, twice, good, closed] = claimed(db, 4)

        async def run(job: Held, *, rows: int = 1) -> None:
            async with pools.connection() as lent:
                await lent.execute("insert into written select %s from generate_series(1, %s)", [job.id, rows])
                if not await send_last(lent, db.schema, ending(holder, job, result)):
                    raise LeaseLost(job.id)

        lost, refused, done = await asyncio.gather(
            run(stale._replace(token=stale.token - 1)), run(twice, rows=2), run(good), return_exceptions=True
        )
        assert (type(lost), type(refused), done) == (LeaseLost, psycopg.errors.UniqueViolation, None)
        close_session(holder.conn, holder.session)
        with pytest.raises(LeaseLost):
            await run(closed)
        assert db.rows("select job from written") == db.rows("select id from supervisor.history") == [(good.id,)]
        assert db.rows("select value from supervisor.result") == ([("é",)] if result else [])
        assert pools.stats() == {"open": 1, "idle": 1, "waiting": 0}


async def test_a_handler_cannot_commit_early_or_with_an_open_savepoint(db: Database) -> None:
    async with of_one(db) as pools:
        holder, [job] = claimed(db, 1)
        with pools.sync_connection(math.inf, lambda _: None) as sync:
            for end in (sync.commit, sync.rollback):
                with pytest.raises(psycopg.ProgrammingError, match="forbidden in the transaction of a job"):
                    end()
        async with pools.connection() as lent:
            for end_async in (lent.commit, lent.rollback):
                with pytest.raises(psycopg.ProgrammingError, match="forbidden in the transaction of a job"):
                    await end_async()
            async with lent.transaction():
                with pytest.raises(psycopg.ProgrammingError, match="a savepoint or a pipeline in it is still open"):
                    await send_last(lent, db.schema, ending(holder, job))
        assert db.statuses() == {"running": 1}


@pytest.mark.parametrize("end", ["commit", "ROLLBACK", "select 1; rollback and chain", "abort; begin"])
async def test_a_statement_that_would_end_the_transaction_is_not_sent(db: Database, end: str) -> None:
    db.execute("create table written (n int)")
    async with of_one(db) as pools:
        with pools.sync_connection(math.inf, lambda _: None) as sync:
            sync.execute("insert into written values (1); savepoint a; rollback to a")
            with pytest.raises(psycopg.ProgrammingError, match="was not sent"):
                sync.execute(end.encode())
            for cursor in (psycopg.ClientCursor(sync), psycopg.RawCursor(sync)):
                for send in (cursor.execute, lambda text, one=cursor: one.executemany(text, [()]), cursor.stream):
                    with pytest.raises(psycopg.ProgrammingError, match="was not sent"):
                        list(send(end.encode()))
        async with pools.connection() as lent:
            await lent.execute("insert into written values (2)")
            with pytest.raises(psycopg.ProgrammingError, match="was not sent"):
                await lent.cursor().execute(end.encode())
            with pytest.raises(psycopg.ProgrammingError, match="was not sent"):
                await psycopg.AsyncClientCursor(lent).execute(end.encode())
            assert db.rows("select n from written") == [(1,)]
    assert db.rows("select n from written order by n") == [(1,), (2,)]


async def test_a_rollback_past_the_cursors_does_not_leave_the_job_done(db: Database) -> None:
    async with of_one(db) as pools:
        holder, [job] = claimed(db, 1)
        async with pools.connection() as lent:
            lent.pgconn.exec_(b"rollback")
            with pytest.raises(psycopg.ProgrammingError, match="has ended the transaction"):
                await lent.execute("insert into written values (1)")
            with pytest.raises(psycopg.ProgrammingError, match="has ended the transaction"):
                await send_last(lent, db.schema, ending(holder, job))
        assert db.statuses() == {"running": 1}


async def test_a_connection_sends_nothing_after_its_block(db: Database) -> None:
    write, refusal = "insert into written values (1)", "after the end of its block"
    async with of_one(db) as pools:
        holder, [job] = claimed(db, 1)
        async with pools.connection() as old:
            cursor = await old.execute("select pg_backend_pid()")
            ends = send_last(old, db.schema, ending(holder, job))
            done, late = await asyncio.gather(ends, old.execute(write), return_exceptions=True)
            assert (done, refusal in str(late)) == (True, True)
        with pytest.raises(psycopg.ProgrammingError, match=refusal):
            await old.execute(write)
        async with pools.connection() as lent:
            await old.close()
            assert await cursor.fetchone() == (lent.info.backend_pid,)
            with pytest.raises(psycopg.ProgrammingError, match=refusal):
                await cursor.execute(write)
        with pools.sync_connection(math.inf, lambda _: None) as old_sync:
            pass
        with pools.sync_connection(math.inf, lambda _: None) as sync:
            old_sync.close()
            with pytest.raises(psycopg.ProgrammingError, match=refusal):
                old_sync.execute(write)
            assert sync.execute("select count(*) from written").fetchone() == (0,)


async def test_temporary_tables_and_held_cursors_end_with_the_checkout(db: Database) -> None:
    make = "create temp table own (n int); declare held cursor with hold for select * from own"
    async with of_one(db) as pools:
        sessions = set()
        for _ in range(2):
            async with pools.connection() as lent:
                await lent.execute(make)
                sessions.add(lent.info.backend_pid)
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                sync.execute(make)
                sessions.add(sync.info.backend_pid)
        assert len(sessions) == 2


@pytest.mark.parametrize("ahead", [True, False])
async def test_a_waiter_that_is_cancelled_as_its_turn_comes_loses_no_connection(db: Database, ahead: bool) -> None:
    async with of_one(db) as pools:
        holder, [job] = claimed(db, 1)

        async def ask() -> object:
            async with pools.connection() as lent:
                return await (await lent.execute("select 1")).fetchone()

        async with pools.connection() as lent:
            waiter = asyncio.create_task(ask())
            await wait_until_async(lambda: pools.stats()["waiting"])
            if ahead:
                assert await send_last(lent, db.schema, ending(holder, job))
        waiter.cancel()
        await asyncio.wait([waiter])
        assert waiter.cancelled()
        db.wait_for(
            "select count(*) from pg_stat_activity where datname = current_database() and state like 'idle in%%'",
            0,
        )
        assert await ask() == (1,)


@pytest.mark.parametrize("served_by", ["this connection", "another"])
async def test_a_thread_begins_the_checkout_of_a_waiter_with_its_commit(db: Database, served_by: str) -> None:
    holder, [job] = claimed(db, 1)

    def state() -> object:
        with pools.sync_connection(math.inf, lambda _: None) as sync:
            return sync.execute(STATE).fetchone()

    async with of_one(db) as pools:
        opened = state()
        with ThreadPoolExecutor(1) as other, pools.sync_connection(math.inf, lambda _: None) as sync:
            waiter = other.submit(state)
            wait_until(lambda: pools.stats()["waiting"])
            sync.execute("".join(f"set {change};" for change in CHANGES).encode())
            assert send_last_sync(sync, db.schema, ending(holder, job))
            assert sync.begun_ahead
            if served_by == "another":
                pools._sync.size = 2
                pools._sync.grow()
                waiter.result(60)
        assert (waiter.result() == opened) is (served_by == "this connection")
        db.wait_for("select state from pg_stat_activity where pid = %s", "idle", 60, [opened[0]])
        assert state() == opened


async def test_a_handler_may_borrow_in_an_event_loop_of_its_own(db: Database) -> None:
    async with of_one(db) as pools:

        async def ask() -> object:
            async with pools.connection() as lent:
                return await (await lent.execute("select pg_backend_pid()")).fetchone()

        seen = await asyncio.gather(*(asyncio.to_thread(asyncio.run, ask()) for _ in range(4)), ask())
        assert len(set(seen)) == 1


async def test_waits_and_idle_connections_end_in_time(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_limits, "EXPIRY_INTERVAL_S", 0.01)
    monkeypatch.setattr(pool_limits, "MAX_IDLE_S", 0.0)
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    async with pools.connection():
        monkeypatch.setattr(pools, "_timeout_s", 0.01)
        with pytest.raises(PoolTimeout):
            await pools.connection().__aenter__()
    await wait_until_async(lambda: pools.stats() == {"open": 0, "idle": 0, "waiting": 0})
    await pools.close()


async def test_the_error_for_a_timed_out_thread_explains_why_it_gets_no_connection(db: Database) -> None:
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    with pytest.raises(PoolTimeout, match="the timeout has expired"), pools.sync_connection(0, lambda _: None):
        pass
    await pools.close()
