"""With SUPERVISOR_POOLER_CLEANUP off, a pooler's session is left alone, and transactions keep their guarantees."""

import asyncio
import math
from contextlib import asynccontextmanager, suppress

import psycopg
import pytest

from supervisor import enqueue
from supervisor.core.db.connections import lent_connection
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.queries.last_statement import send_last, send_last_sync
from tests.support.cli import Cli
from tests.support.jobs import wait_done
from tests.support.logins import as_login, roles_of
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import POOL, claimed, ending, left_behind
from tests.support.waiting import wait_until_async

HANDLERS = "tests.faults.session_handlers"


@pytest.fixture
def one_session(db):
    with PgBouncer(db.server, pool=1) as pooler:
        yield pooler.conninfo(db.name)


@asynccontextmanager
async def without_cleanup(url):
    pools = HandlerPools(url, name="t", size=1, timeout_s=30, connect_timeout_s=30, pooler_cleanup=False)
    try:
        yield pools
    finally:
        await pools.close()


def test_only_what_a_handler_leaves_stays_in_the_sessions(db, service):
    kinds = ["state.sync", "state.async", "state.orm", "state.step"] * 8 + ["state.isolated"]
    with PgBouncer(db.server, pool=POOL) as pooler, db.connect() as conn:
        url = as_login(db, pooler.conninfo(db.name), "worker")  # each role has its own sessions
        for kind in kinds:
            enqueue(conn, kind, {"statements": ["set local work_mem = '7MB'", "select pg_advisory_xact_lock(1)"]})
        settings = {"processes": 1, "pooler_cleanup": False, "listen_database_url": db.conninfo}
        running = service(handlers=HANDLERS, env={"SUPERVISOR_DATABASE_URL": url}, **settings)
        wait_done(db, len(kinds))
        assert left_behind(url) == []

        enqueue(conn, "state.sync", {"statements": ["set work_mem = '7MB'"]})
        enqueue(conn, "state.async", {"statements": ["select pg_advisory_lock(2)"]})
        wait_done(db, len(kinds) + 2)
        assert sorted(left_behind(url)) == ["lock 2", "set work_mem"]
        assert running.stop() == 0  # last, because PgBouncer closes a session whose client leaves in mid-statement


def test_the_doctor_mentions_the_setting_until_it_is_used(one_session, tmp_path):
    for value, is_mentioned in (("true", True), ("false", False)):
        env = {"SUPERVISOR_POOLER_CLEANUP": value, "SUPERVISOR_WAKE": "false"}
        ran = Cli(tmp_path, SUPERVISOR_DATABASE_URL=one_session, **env)("doctor", "--json")
        assert "connected through a pooler" in ran.out
        assert ("set SUPERVISOR_POOLER_CLEANUP=false" in ran.out) == is_mentioned


async def test_a_direct_connection_is_still_cleaned(db):
    async with without_cleanup(db.conninfo) as pools:
        for _ in range(2):
            with pools.sync_connection(math.inf, lambda _: None) as conn:
                assert conn.execute("show work_mem").fetchone() != ("7MB",)
                conn.execute("set work_mem = '7MB'")


@pytest.mark.parametrize("result", [None, "7"])
async def test_writes_commit_only_with_their_job_while_others_wait(db, one_session, monkeypatch, result):
    monkeypatch.setattr(lent_connection, "_KEEP_POOLED_SESSION_S", math.inf)
    holder, (first, second, third) = claimed(db, 3)
    clients, begun_ahead = set(), []

    async def write(job, statement):
        with suppress(psycopg.IntegrityError, psycopg.ProgrammingError):
            async with pools.connection() as conn:
                clients.add(conn.info.backend_pid)
                await conn.execute(statement)
                if not await send_last(conn, db.schema, ending(holder, job, result)):
                    raise psycopg.Rollback
                begun_ahead.append(conn.begun_ahead)

    async with without_cleanup(one_session) as pools:
        await asyncio.gather(
            write(first, "insert into written values (1)"),
            write(first, "insert into written values (2)"),  # it no longer holds the job
            write(second, "insert into written values (3), (3)"),  # the commit fails
            write(second, "insert into written values (4); commit"),
            write(third, "insert into written values (5)"),
        )
    assert db.value("select array_agg(job order by job) from written") == [1, 5]
    assert db.value("select array_agg(id) from supervisor.job") == [second.id]
    assert (begun_ahead, len(clients)) == ([True, False], 1)


async def test_waiting_handlers_do_not_keep_the_session_from_other_clients(db, one_session):
    holder, [job] = claimed(db, 1)

    def next_handler():
        with pools.sync_connection(math.inf, lambda _: None) as conn:
            return conn.execute("select count(*) from written").fetchone()

    async with without_cleanup(one_session) as pools:
        other = psycopg.connect(one_session, autocommit=True)
        with pools.sync_connection(math.inf, lambda _: None) as conn:
            waiting = asyncio.create_task(asyncio.to_thread(next_handler))
            await wait_until_async(pools.waiters, 30, "the next handler waits")
            other.pgconn.send_query(b"insert into written values (1)")
            conn.execute("select pg_sleep(0.2)")
            assert send_last_sync(conn, db.schema, ending(holder, job, None))
        assert await waiting == (1,)
        other.close()


def test_try_warns_about_a_setting_and_leaves_nothing_in_the_pooler(db, tmp_path):
    with PgBouncer(db.server, pool=POOL) as pooler:
        url = as_login(db, pooler.conninfo(db.name), roles_of(["try"]))
        cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=url, SUPERVISOR_HANDLERS=HANDLERS, SUPERVISOR_POOLER_CLEANUP="off")
        ran = cli("try", "state.sync", '{"statements": ["set work_mem = 7000", "set local search_path = shop"]}')
        assert "leaves the setting work_mem" in ran.err
        assert "search_path" not in ran.err
        assert "is done" in ran.err
        assert left_behind(url) == []
