"""A pooler gets its session back exactly as a handler has found it, without a read of pg_settings for each job."""

import math
from contextlib import asynccontextmanager, contextmanager

import psycopg
import pytest

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.queries.last_statement import send_last_sync
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import POOL, claimed, ending, left_behind
from tests.support.servers import ROLE

STATE = """
select pg_backend_pid(), session_user, current_user, coalesce(current_setting('shop.tenant', true), ''),
       array(select name || '=' || setting from pg_settings
              where source = 'session' and name !~ '^(transaction_|application_name)' order by name)
"""


@asynccontextmanager
async def behind_pooler(db, pool=1, **options):
    """Yield a function that lends a connection, another client of the pooler, and its URL."""
    with PgBouncer(db.server, pool=pool, **options) as pooler:
        url = pooler.conninfo(db.name)
        pools = HandlerPools(url, name="t", size=1, timeout_s=30, connect_timeout_s=30)
        try:
            with psycopg.connect(url, autocommit=True, prepare_threshold=None) as other:
                yield (lambda: pools.sync_connection(math.inf, lambda _: None)), other, url
        finally:
            await pools.close()


@contextmanager
def unchanged(other):
    before = other.execute(STATE).fetchone()
    yield
    assert other.execute(STATE).fetchone() == before


def as_superuser(db, name, body):
    function = f"create function {name}() returns void language plpgsql security definer as $$ begin {body}; end $$"
    db.server.execute(function, db.name)


CHANGES = (
    "select",
    "set statement_timeout = 0",  # the default
    "set work_mem = '7MB'; set random_page_cost = 1.25; set search_path = ''",
    "reset all",
    "select set_config('work' || '_mem', '9MB', false)",
    "set shop.tenant = 'süd''s'",
    "set role pg_database_owner; set local role none",
    "set default_transaction_read_only = on; set default_transaction_isolation = serializable",
    "set plpgsql.check_asserts = off; discard plans",
)


@pytest.mark.pg("15", "18")
async def test_the_settings_of_a_handler_go_and_those_of_other_clients_stay(db):
    holder, jobs = claimed(db, 3 * len(CHANGES))
    async with behind_pooler(db) as (borrow, other, _):
        for of_other in ("select", "set work_mem = '5MB'; set search_path = \"it's\"", f"reset all; set role {ROLE}"):
            other.execute(of_other)
            for number, change in enumerate(CHANGES):
                with unchanged(other), borrow() as conn:
                    conn.execute(change)
                    assert send_last_sync(conn, db.schema, ending(holder, jobs.pop(), "7" if number % 2 else None))


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("loaded_by", ["handler", "other client"])
async def test_the_settings_of_a_library_that_is_loaded_later_are_restored(db, loaded_by):
    library, setting = (
        ("vector", "hnsw.ef_search") if db.server.version == "18" else ("pg_trgm", "pg_trgm.similarity_threshold")
    )
    as_superuser(db, "load_library", f"load '{library}'")
    change = f"select load_library(); select set_config(reverse('{setting[::-1]}'), '1', false)"
    async with behind_pooler(db) as (borrow, other, _):
        with borrow():
            pass
        if loaded_by == "other client":
            other.execute(change)
        for _ in range(2):
            with unchanged(other), borrow() as conn:
                conn.execute(change if loaded_by == "handler" else "reset all")


async def test_a_custom_setting_goes_however_it_was_made(db):
    async with behind_pooler(db) as (borrow, other, _):
        with borrow() as conn:
            conn.cursor().executemany("select set_config(%s || '.tenant', 'north', false)", [["shop"]])
        assert other.execute("show shop.tenant").fetchone() == ("",)


async def test_a_setting_that_the_role_may_not_change_does_not_stop_the_reset(db):
    as_superuser(db, "log_more", "perform set_config('log_temp_files', (txid_current() % 1000)::text, false)")
    async with behind_pooler(db) as (borrow, other, _):
        before = other.execute("show work_mem").fetchone()
        for _ in range(2):
            with borrow() as conn:
                conn.execute("select log_more(); set work_mem = '7MB'")
            assert other.execute("show work_mem").fetchone() == before


@pytest.mark.pg("15", "18")
async def test_a_session_reads_pg_settings_only_once(db):
    db.server.execute(f"alter database {db.name} set track_functions = 'pl'")
    calls = "select calls from pg_stat_user_functions where funcname = %s"
    async with behind_pooler(db) as (borrow, other, _):
        for number in range(20):
            with borrow() as conn:
                conn.execute(f"set local search_path = tenant_{number}; set work_mem = {100 + number}")
        other.execute("select pg_stat_force_next_flush()")
        counts = [other.execute(calls, [name]).fetchone() for name in ("restore_session", "planned_settings")]
    assert counts == [(20,), (1,)]


async def test_a_deferred_trigger_runs_at_the_commit_and_leaves_no_setting(db):
    holder, [job] = claimed(db, 1)
    db.connect().execute("""
        create table tenant (name text primary key);
        create table entry (tenant text references tenant initially deferred);
        create function late() returns trigger language plpgsql as $$ begin
            insert into entry values (current_setting('shop.tenant'));
            insert into tenant values (current_setting('shop.tenant'));
            set work_mem = '7MB';
            return null;
        end $$;
        create constraint trigger late after insert on written initially deferred for each row execute function late()
    """)
    async with behind_pooler(db) as (borrow, other, _):
        with unchanged(other), borrow() as conn:
            conn.execute("set shop.tenant = nord; insert into written values (1)")
            assert send_last_sync(conn, db.schema, ending(holder, job))
    assert db.rows("select tenant from entry") == [("nord",)]


@pytest.mark.parametrize("failure", [psycopg.errors.SerializationFailure, psycopg.errors.DivisionByZero])
async def test_a_commit_that_fails_without_a_constraint_leaves_nothing(db, failure):
    db.execute("create table shift (n int)")
    skew, reached = "insert into shift select count(*) from shift", []

    def book(conn):
        conn.execute("set transaction isolation level serializable")
        conn.execute(f"select pg_advisory_lock(7); prepare booking as select; set work_mem = '7MB'; {skew}")
        if failure is psycopg.errors.DivisionByZero:
            conn.execute("declare held cursor with hold for select 1 / n from shift")
        else:
            db.connect().execute(f"begin isolation level serializable; {skew}; commit")
        reached.append("commit")

    async with behind_pooler(db, POOL, rotates=True) as (borrow, _, url):
        assert left_behind(url) == []  # this opens all sessions
        with pytest.raises(failure), borrow() as conn:
            book(conn)
        assert (reached, left_behind(url)) == (["commit"], [])
