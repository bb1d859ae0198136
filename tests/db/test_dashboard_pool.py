"""The dashboard's connections are few, have time limits, and are read-only by default."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg
import pytest

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import paging
from supervisor.core.control.selection import select
from supervisor.core.db.connections import dashboard_pool
from supervisor.core.db.connections.dashboard_pool import Conn, DashboardPool
from supervisor.core.db.queries import job_commands
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.operator import StatementRefused
from supervisor.errors import DatabaseUnavailable
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.pgbouncer import PgBouncer
from tests.support.sizes import within
from tests.support.waiting import wait_until_async

MINE = "pg-supervisor dashboard"


def retry(conn: Conn, schema: str, ids: list[int]) -> tuple[list[int], list[int]]:
    return PsycopgAdapter(conn).run(job_commands.retry(schema, ids))


@asynccontextmanager
async def opened(conninfo: str, **options: Any) -> AsyncIterator[DashboardPool]:
    one = DashboardPool(conninfo, "supervisor", **{"statement_timeout_s": 1.0, "connect_timeout_s": 2.0, **options})
    try:
        yield one
    finally:
        await one.close()


def sleep(conn: Conn, _: str, seconds: float) -> int:
    conn.execute("select pg_sleep(%s)", [seconds])
    return conn.info.backend_pid


def pause(conn: Conn, _: str) -> None:
    conn.execute("select supervisor.pause_queue('mail')")


async def test_dashboard_queries_are_read_only(db: Database) -> None:
    async with opened(db.conninfo) as one:
        with pytest.raises(StatementRefused) as refused:
            await one.run_read_only(pause)
        assert refused.value.sqlstate == "25006"
        await one.run_and_commit(pause)
    async with opened(db.conninfo, read_only=True) as one:
        with pytest.raises(StatementRefused):
            await one.run_and_commit(pause)
    assert db.value("select count(*)::int from supervisor.queue") == 1


async def test_connections_are_few_and_close_when_idle(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard_pool, "_IDLE_S", 0.3)
    async with opened(db.conninfo, size=3) as one:
        pids = await asyncio.gather(*(one.run_read_only(sleep, 0.05) for _ in range(20)))
        assert 1 <= len(set(pids)) <= 3
        await wait_until_async(lambda: not db.server_sessions(MINE), 10, "idle connections are closed")
        assert await one.run_read_only(sleep, 0.0) not in pids


async def test_a_query_times_out_without_failing_other_queries(db: Database) -> None:
    async with opened(db.conninfo, size=1) as one:
        began = time.monotonic()
        with pytest.raises(StatementRefused) as refused:
            await one.run_read_only(sleep, 30.0)
        assert (refused.value.sqlstate, time.monotonic() - began < within(2.5, busy_s=9)) == ("57014", True)
        slow = asyncio.create_task(one.run_read_only(sleep, 0.9))
        assert await one.run_read_only(sleep, 0.0) == await slow, "the same connection, one after the other"


async def test_the_wait_for_a_connection_times_out_with_an_error(db: Database) -> None:
    def slowly(conn: Conn, schema: str) -> None:
        for _ in range(5):
            conn.execute("select pg_sleep(0.8)")

    async with opened(db.conninfo, size=1) as one:
        busy = asyncio.create_task(one.run_read_only(slowly))
        await asyncio.sleep(0)
        with pytest.raises(DatabaseUnavailable, match="1 of 1 connections are busy with queries"):
            await one.run_read_only(sleep, 0.0)
        await busy


async def test_connections_that_the_server_has_ended_are_not_used(db: Database) -> None:
    async with opened(db.conninfo) as one:
        first = await one.run_read_only(sleep, 0.0)
        db.terminate_sessions(MINE)
        await wait_until_async(lambda: not db.server_sessions(MINE), 5, "the server has ended it")
        assert await one.run_read_only(sleep, 0.0) != first


async def test_a_failed_command_leaves_nothing_behind(db: Database) -> None:
    """A retry whose unique key is taken reports that conflict, and the connection stays usable."""
    job = db.value("insert into supervisor.job (kind, unique_key) values ('k', 'u') returning id")
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [job])
    other = db.value("insert into supervisor.job (kind) values ('k') returning id")
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [other])
    db.execute("insert into supervisor.job (kind, unique_key) values ('k', 'u')")
    async with opened(db.conninfo, size=1) as one:
        assert await one.run_and_commit(retry, [job]) == ([], [job])
        assert await one.run_and_commit(retry, [job, other]) == ([other], [job])
        assert await one.run_read_only(operator_sql.show_job, other) is not None


async def test_behind_a_transaction_pooler(db: Database) -> None:
    """The next transaction may get another session, so no setting or prepared statement may stay behind."""
    enqueue(db, "k", count=30)
    with PgBouncer(db.server) as pooler:
        async with opened(pooler.conninfo(db.name)) as one:
            wanted = select({"status": "queued", "queue": "default"})

            def page(conn: psycopg.Connection, schema: str) -> paging.JobPage:
                return PsycopgAdapter(conn).run(paging.page(schema, wanted, limit=20))

            for _ in range(8):
                pages = await asyncio.gather(*(one.run_read_only(page) for _ in range(4)))
                assert {len(page.rows) for page in pages} == {20}
                await one.run_read_only(status_sql.depths)
            with pytest.raises(StatementRefused):
                await one.run_read_only(sleep, 30.0)
        with psycopg.connect(pooler.conninfo(db.name), autocommit=True, prepare_threshold=None) as conn:
            shown = conn.execute(
                "select current_setting('statement_timeout'), current_setting('transaction_read_only')"
            )
            assert shown.fetchone() == ("0", "off")
