"""Vacuums that the supervisor starts: when they are due, what they remove, and when the table is left alone."""

import asyncio
import json
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import psycopg
import pytest
import structlog

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.runtime import exit_codes
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.maintenance.vacuum import LOOK_S, Vacuum
from supervisor.service.parent.periodic import Periodic
from supervisor.settings import Settings
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.roles import Roles
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.warm import PATIENCE

DEAD = 2_000
SOON = {PATIENCE: json.dumps({"supervisor.service.parent.maintenance.vacuum.LOOK_S": LOOK_S if FULL else 1.0})}
SEEN_S = 15.0  # a session reports its statistics when it is idle for a while, or ends


def link(address: str, name: str) -> Link:
    return Link(address, name=name, statement_timeout_s=60, connect_timeout_s=5)


@asynccontextmanager
async def vacuuming(address: str, **flags: Any) -> AsyncIterator[Vacuum]:
    shared = link(address, "test shared")
    settings = Settings.load(database_url=address, **{"vacuum_rows": DEAD // 2, **flags})
    try:
        yield Vacuum(
            shared,
            lambda: link(address, "test vacuum"),
            settings,
            periodic=Periodic(HealthState()),
            idle=IdleBackoff(listening=lambda: False),
        )
    finally:
        await shared.close()


def kill_rows(db: Database, count: int = DEAD, live: int = 10) -> None:
    """*count* dead rows in the job table, which the server's statistics know of, and some that live."""
    db.execute("alter table supervisor.job set (autovacuum_enabled = off)")
    with psycopg.connect(db.conninfo, autocommit=True) as conn:  # closed: what it did is counted then
        conn.execute("insert into supervisor.job (kind) select 'k' from generate_series(1, %s)", [count + live])
        conn.execute("delete from supervisor.job where id <= %s", [count])
    db.wait_for("select pg_stat_get_dead_tuples('supervisor.job'::regclass)", count, SEEN_S)


def dead(db: Database) -> int:
    return int(db.value("select pg_stat_get_dead_tuples('supervisor.job'::regclass)"))


@pytest.mark.pg("15", "18")
async def test_vacuum_removes_dead_rows_and_closes_its_connection(db: Database) -> None:
    kill_rows(db)
    async with vacuuming(db.conninfo) as one:
        await one.run_once()
        assert one.pause_s == LOOK_S
        assert db.value("select vacuum_count::int from pg_stat_user_tables where relname = 'job'") == 1
        assert dead(db) == 0
        assert db.server_sessions("test vacuum") == []
        await one.run_once()  # nothing is due any more
    assert db.value("select vacuum_count::int from pg_stat_user_tables where relname = 'job'") == 1
    assert db.value("select count(*)::int from supervisor.job") == 10


async def test_few_dead_rows_among_many_are_left(db: Database) -> None:
    """A long backlog allows a tenth more dead rows, because each vacuum reads its whole index."""
    kill_rows(db, count=DEAD, live=12 * DEAD)
    async with await db.aconnect() as conn:
        assert await parent_sql.tables_to_vacuum(conn, db.schema, dead_rows=DEAD, share=0.1) == []
        assert [
            one.table for one in await parent_sql.tables_to_vacuum(conn, db.schema, dead_rows=DEAD // 2, share=0.01)
        ] == ["job"]


async def test_vacuum_backs_off_while_an_old_snapshot_keeps_rows(db: Database) -> None:
    with db.connect(autocommit=False) as old:
        old.execute("set transaction isolation level repeatable read")
        old.execute("select from supervisor.job")
        kill_rows(db)
        with structlog.testing.capture_logs() as lines:
            async with vacuuming(db.conninfo) as one:
                for pause in (2 * LOOK_S, 4 * LOOK_S):
                    await one.run_once()
                    assert one.pause_s == pause
                told = [line for line in lines if line["event"] == "vacuum.in_vain"]
                assert [(line["table"], line["dead_rows"], line["left"]) for line in told] == [("job", DEAD, DEAD)]
                old.rollback()
                await one.run_once()
                assert one.pause_s == LOOK_S
    assert dead(db) == 0


async def test_a_missing_right_to_vacuum_is_logged_once(db: Database, roles: Roles) -> None:
    kill_rows(db)
    with structlog.testing.capture_logs() as lines:
        async with vacuuming(roles.login("reader")) as one:
            await one.run_once()
            await one.run_once()
    assert [(line["event"], line["table"]) for line in lines] == [("vacuum.refused", "job")]
    assert dead(db) == DEAD


@pytest.mark.pg("18")
async def test_the_worker_role_may_vacuum(db: Database, roles: Roles) -> None:
    kill_rows(db)
    async with vacuuming(roles.login("worker")) as one:
        await one.run_once()
    assert dead(db) == 0


async def test_another_vacuum_is_not_waited_for(db: Database) -> None:
    kill_rows(db)
    with db.connect(autocommit=False) as other, structlog.testing.capture_logs() as lines:
        other.execute("lock table supervisor.job in share update exclusive mode")  # what a vacuum holds
        async with vacuuming(db.conninfo) as one, asyncio.timeout(10):
            await one.run_once()
            assert one.pause_s == LOOK_S
    assert lines == []
    assert dead(db) == DEAD


async def test_no_vacuum_runs_if_it_is_left_to_the_server(db: Database) -> None:
    async with vacuuming(db.conninfo, vacuum_rows=0) as one:
        await one.run()  # returns


@pytest.mark.timeout(120)
def test_a_busy_service_vacuums_and_loses_nothing(db: Database, service: Callable[..., Service]) -> None:
    db.execute("alter table supervisor.job set (autovacuum_enabled = off)")
    one = service(processes=2, concurrency=10, vacuum_rows=500, env=SOON)
    done = 0
    deadline = time.monotonic() + 60
    while not db.value("select vacuum_count::int from pg_stat_user_tables where relname = 'job'"):
        assert time.monotonic() < deadline
        enqueue(db, "t.noop", count=500 + random.randrange(100))
        done = db.value("select last_value::int from supervisor.job_id_seq")
        db.wait_for("select count(*)::int from supervisor.job", 0, 30)
    wait_done(db, done, 30)
    assert one.stop() == exit_codes.OK
    assert db.server_sessions() == []
