"""A borrowed connection comes back as it was opened, whatever SQL has changed it."""

import asyncio
import math
from contextlib import nullcontext, suppress
from types import SimpleNamespace

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader
from structlog.testing import capture_logs

from supervisor.core.db.connections import lent_connection
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.queries.last_statement import send_last, send_last_sync
from supervisor.core.runtime.log import LogThrottle
from supervisor.service.worker.state.run import Run
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import POOL, claimed, ending, left_behind, of_one

STATE = """
select current_user, current_setting('search_path'), current_setting('work_mem'), current_setting('timezone'),
       current_setting('shop.tenant', true), coalesce(current_setting('shop.clerk', true), ''),
       coalesce(current_setting('shop.desk', true), ''), to_regclass('pg_temp.stage'),
       array(select pg_listening_channels()),
       (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())
"""
DISTURB = """
create function public.disturb() returns void language plpgsql as $$ begin
    set search_path = other; set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; listen news;
    perform pg_advisory_lock(5), set_config('shop.clerk', 'ann', false); create temp table stage ();
end $$
"""


def borrow(pools, run=None):
    return pools.sync_connection(math.inf, lambda _: None, run)


def a_run():
    return Run(SimpleNamespace(id=1, token=1, kind="import"), 0)


@pytest.mark.pg("18")
async def test_settings_of_a_login_trigger_survive_the_reset(db):
    db.execute(DISTURB)
    trigger = """
        create function welcome() returns event_trigger language plpgsql as $$ begin
            set search_path = "it's", public; set shop.tenant = 'süd'; set role pg_database_owner;
        end $$;
        create event trigger welcome on login execute function welcome()"""
    db.server.execute(trigger, db.name)
    opened = db.connect().execute(STATE).fetchone()
    assert opened[:2] == ("pg_database_owner", '"it\'s", public')
    async with of_one(db) as pools:
        for _ in range(2):
            with borrow(pools) as conn:
                assert conn.execute(STATE).fetchone() == opened
                conn.execute("select public.disturb(); set shop.tenant = 'nord'; reset role")


async def test_options_of_a_connect_wrapper_survive_the_reset(db, monkeypatch):
    connect, notices = psycopg.Connection.connect.__func__, []

    def instrumented(cls, *words, **options):
        conn = connect(cls, *words, **options, cursor_factory=psycopg.ClientCursor, row_factory=dict_row)
        conn.adapters.register_loader("int4", TextLoader)
        conn.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        return conn

    async with of_one(db) as pools:
        with monkeypatch.context() as patched:
            patched.setattr(psycopg.Connection, "connect", classmethod(instrumented))
            for _ in range(2):
                with borrow(pools) as conn:
                    cursor = conn.execute("select 7 as n; do $$ begin raise warning 'hello'; end $$")
                    assert (type(cursor), cursor.fetchone()) == (psycopg.ClientCursor, {"n": "7"})
                    conn.cursor_factory = psycopg.Cursor
    assert notices == ["hello"] * 2


async def test_a_pooler_gets_its_session_back_as_it_was(db):
    db.execute(DISTURB)
    holder, jobs = claimed(db, 4)
    db.server.execute(f"alter database {db.name} set shop.tenant = nobody")
    at_connect = "connect_query='set search_path = shop'"
    with PgBouncer(db.server, pool=1, of_database=at_connect) as pooler:
        pools = HandlerPools(pooler.conninfo(db.name), name="t", size=1, timeout_s=30, connect_timeout_s=30)
        with psycopg.connect(pooler.conninfo(db.name), autocommit=True, prepare_threshold=None) as other:
            opened = other.execute(STATE).fetchone()
            assert opened[4] == "nobody"
            for job, result in zip(jobs, (None, "7", "fails", None), strict=True):
                with suppress(psycopg.DataError):
                    async with pools.connection() as conn:
                        assert await (await conn.execute(STATE)).fetchone() == opened
                        await conn.execute("set local plpgsql.check_asserts = off")  # before its library is loaded
                        await conn.execute('set "shop"."desk" = 7')
                        await conn.execute("select public.disturb(), set_config(%s, 'nord', false)", ["shop.tenant"])
                        await conn.execute("select 1 / %s", [int(result != "fails")])
                        assert await send_last(conn, db.schema, ending(holder, job, result))
                assert other.execute(STATE).fetchone() == opened
        await pools.close()
    assert db.statuses() == {"done": 3, "running": 1}


FAILS_AT_COMMIT = """
create table entry (n int);
create function refuse() returns trigger language plpgsql as $$ begin
    raise 'locks: %', (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()
                                                       and objid::int in (-5, 6));
end $$;
create constraint trigger refuse after insert on entry initially deferred for each row execute function refuse()
"""


@pytest.mark.parametrize("last", ["none", "plain", "with result"])
async def test_a_failed_commit_holds_its_locks_to_the_end_and_leaves_nothing_in_the_pooler(db, last):
    db.connect().execute(FAILS_AT_COMMIT)
    holder, [job] = claimed(db, 1)

    async def book(pools):
        async with pools.connection() as conn:
            await conn.execute("select pg_advisory_lock(-5), pg_advisory_lock(-5), pg_advisory_lock_shared(-1, 6)")
            await conn.execute("prepare booking as insert into entry values (1); execute booking")
            if last != "none":
                await send_last(conn, db.schema, ending(holder, job, None if last == "plain" else "7"))

    with PgBouncer(db.server, pool=POOL, rotates=True) as pooler:
        pooled = pooler.conninfo(db.name)
        assert left_behind(pooled) == []  # this opens all sessions
        pools = HandlerPools(pooled, name="t", size=1, timeout_s=30, connect_timeout_s=30)
        with pytest.raises(psycopg.errors.RaiseException, match="locks: 2"):
            await book(pools)
        await pools.close()
        assert left_behind(pooled) == []
    assert db.statuses() == {"running": 1}


async def test_the_next_block_of_a_run_sees_no_leftover_session_state(db):
    run, seen = a_run(), []
    async with of_one(db) as pools:
        for one in (run, run, a_run()):
            with borrow(pools, one) as conn:
                seen += conn.execute("show search_path").fetchone()
                conn.execute("set search_path = other")
    assert seen == ['"$user", public'] * 3


@pytest.mark.parametrize("fails", [False, True])
async def test_a_prepared_statement_of_a_handler_ends_with_its_checkout(db, fails):
    async with of_one(db) as pools:
        sessions = set()
        for _ in range(3):
            with borrow(pools) as conn:
                sessions.add(conn.execute("select pg_backend_pid()", prepare=True).fetchone())
                conn.execute('prepare "Twice" (int) as select 2 * $1')
                if fails:
                    raise psycopg.Rollback
        assert len(sessions) == 1


LEFT = """
select pg_backend_pid(), session_user, array(select name from pg_cursors where name <> ''),
       array(select name from pg_prepared_statements where from_sql),
       array(select name || setting from pg_settings order by name)
"""


@pytest.mark.parametrize("result", [None, "7"])
@pytest.mark.parametrize("waits", [False, True])
async def test_the_reset_after_a_commit_leaves_the_same_session_as_the_one_before_a_checkout(db, result, waits):
    db.execute(DISTURB)
    db.execute(f"alter database {db.name} set lock_timeout = '3s'")
    holder, jobs = claimed(db, 2)
    seen, turn = [], asyncio.Lock()

    async def run(pools, job):
        async with nullcontext() if waits else turn, pools.connection() as conn:
            seen.append([await (await conn.execute(text)).fetchone() for text in (STATE, LEFT)])
            await conn.execute("select public.disturb(); set shop.desk = 3; set default_transaction_read_only = on")
            await conn.execute('prepare "Twice" as select 2; declare held cursor with hold for select * from stage')
            await conn.execute("select set_config('role', session_user, false); set lock_timeout = 5000")
            if job is not None:
                assert await send_last(conn, db.schema, ending(holder, job, result))
                assert conn.begun_ahead is waits

    async with of_one(db) as pools:
        await asyncio.gather(*(run(pools, job) for job in (None, *jobs, None)))
    assert seen == [seen[0]] * 4


async def test_a_rollback_does_not_undo_the_reset_after_the_previous_commit(db):
    holder, [job] = claimed(db, 1)
    async with of_one(db) as pools:
        with borrow(pools) as conn:
            opened = conn.execute(STATE).fetchone()
            conn.execute("set work_mem = '7MB'")
            assert send_last_sync(conn, db.schema, ending(holder, job))
        with borrow(pools) as conn:
            conn.pgconn.exec_(b"rollback and chain")
            assert conn.execute(STATE).fetchone() == opened


async def test_a_deferred_trigger_sees_the_handlers_settings_and_leaves_none(db):
    db.execute(DISTURB)
    holder, [job] = claimed(db, 1)
    db.execute("""
        create table desks (name text);
        create function late() returns trigger language plpgsql as $$ begin
            insert into desks values (current_setting('shop.desk')); perform public.disturb(); return null;
        end $$;
        create constraint trigger late after insert on written initially deferred for each row execute function late()
    """)
    async with of_one(db) as pools:
        with borrow(pools) as conn:
            opened = conn.execute(STATE).fetchone()
            conn.execute("set shop.desk = 3; insert into written values (1)")
            assert send_last_sync(conn, db.schema, ending(holder, job))
        with borrow(pools) as conn:
            assert conn.execute(STATE).fetchone() == opened
    assert db.rows("select name from desks") == [("3",)]


@pytest.mark.parametrize("result", [None, "7"])
async def test_a_reset_that_fails_costs_the_connection_but_not_the_commit(db, result, monkeypatch):
    """The role that is left after the commit may not use the schema."""
    monkeypatch.setattr(lent_connection, "_log_throttle", LogThrottle(600))
    holder, jobs = claimed(db, 2)
    seen = []

    async def run(pools, job):
        async with pools.connection() as conn:
            seen.append((conn.info.backend_pid, await (await conn.execute(STATE)).fetchone()))
            await conn.execute("set role pg_database_owner; set local role none")
            assert await send_last(conn, db.schema, ending(holder, job, result))

    async with of_one(db) as pools:
        with capture_logs() as logged:
            await asyncio.gather(*(run(pools, job) for job in jobs))
    [(first, opened), (second, found)] = seen
    assert (first != second, found, db.statuses()) == (True, opened, {"done": 2})
    assert [one["event"] for one in logged] == ["pool.reset_failed"]
