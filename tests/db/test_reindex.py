"""Rebuilds of bloated indexes, check by check: when they happen, and what a failed one leaves behind."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from structlog.testing import capture_logs

from supervisor.core.db.connections.link import Link
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.maintenance.reindex import Reindexer
from supervisor.service.parent.maintenance.reindex_round import RebuildLimits
from supervisor.service.parent.periodic import Periodic
from supervisor.settings import Settings
from tests.support.bloat import SESSION, bloat, left, remembered, sizes, under_way, vacuum
from tests.support.database import Database
from tests.support.pgbouncer import PgBouncer
from tests.support.roles import Roles
from tests.support.servers import Server
from tests.support.sizes import FULL
from tests.support.waiting import wait_until_async

# The versions differ in how an index is built and who may build it. Waiting and giving way are the same.
pytestmark = [pytest.mark.slow, pytest.mark.pg("15", "18") if FULL else pytest.mark.pg("18")]

# Waits only briefly for old transactions.
HASTY: Final = RebuildLimits(old_s=0.0, obstacle_wait_s=0.2, step_s=0.05, lock_s=0.5)
# Treats every transaction as young, so the rebuild begins and runs into it.
BLIND: Final = RebuildLimits(old_s=3600, obstacle_wait_s=0.2, step_s=0.05, lock_s=0.5)
HELD: Final = {
    "a snapshot": ["set transaction isolation level repeatable read", "select count(*) from effects"],
    "a reader": ["select id from supervisor.job limit 1"],
    "a writer": ["insert into supervisor.job (kind) values ('t.noop')"],
}


@asynccontextmanager
async def rebuilding(
    db: Database, address: str | None = None, *, limits: RebuildLimits = HASTY, **flags: Any
) -> AsyncIterator[Reindexer]:
    """A supervisor's rebuilder that checks only when the test calls it."""
    address = address or db.conninfo
    link = Link(address, name="test shared", statement_timeout_s=15, connect_timeout_s=5)
    settings = Settings.load(**{"database_url": address, "rebuild_indexes_mb": 1, **flags})
    try:
        yield Reindexer(
            link,
            settings,
            address,
            periodic=Periodic(HealthState()),
            idle=IdleBackoff(listening=lambda: True),
            limits=limits,
        )
    finally:
        await link.close()


def hold(db: Database, what: str) -> psycopg.Connection[tuple[Any, ...]]:
    """A transaction that stays open."""
    conn = db.connect(autocommit=False, application_name="nightly report")
    for words in HELD[what]:
        conn.execute(words.encode())
    return conn


@pytest.mark.pg("15", "18")
async def test_bloated_indexes_are_rebuilt_once_and_one_per_check(db: Database) -> None:
    bloat(db)
    before = sizes(db)
    async with rebuilding(db) as one:
        for number in range(1, 4):
            await one.run_once()
            assert len(remembered(db)) == number, "one index a look"
        with capture_logs() as log:
            await one.run_once()
    assert log == [], "there is nothing more to do"
    after = sizes(db)
    assert set(remembered(db)) == {"job_lane", "job_pkey", "job_unique"}
    assert set(remembered(db).values()) == {("done", 3600.0)}
    for index in remembered(db):
        assert after[index] < 0.2 * before[index]
    assert left(db) == []
    await wait_until_async(lambda: not db.server_sessions(SESSION), 5, "the connection is closed")


async def test_an_index_that_is_needed_or_small_is_left_alone(db: Database) -> None:
    """Rows that are there, dead rows that were not vacuumed, lost statistics: a rebuild would bring nothing."""
    db.execute("alter table supervisor.job set (autovacuum_enabled = off)")
    db.execute(
        "insert into supervisor.job (kind, unique_key) select 't.noop', md5(i::text) from generate_series(1, 60000) i"
    )
    vacuum(db)
    async with rebuilding(db) as one:
        await one.run_once()
        db.server.execute("select pg_stat_reset()", db.name)
        await one.run_once()
        db.execute("vacuum analyze supervisor.job")
        with db.connect(autocommit=False) as snapshot:
            snapshot.execute("set transaction isolation level repeatable read")
            snapshot.execute("select count(*) from effects")
            db.execute("delete from supervisor.job")
            db.execute("select pg_stat_force_next_flush()")
            db.wait_for(
                "select n_dead_tup > 50000 from pg_stat_all_tables where relid = 'supervisor.job'::regclass", True
            )
            await one.run_once()
        assert remembered(db) == {}
        vacuum(db)
    async with rebuilding(db, rebuild_indexes_mb=64) as one:
        await one.run_once()
    assert remembered(db) == {}, "not as large as that"
    async with rebuilding(db) as one:
        await one.run_once()
    assert len(remembered(db)) == 1, "the test's index was large enough"


@pytest.mark.parametrize("what", HELD)
async def test_an_old_transaction_postpones_the_rebuild_without_leftovers(db: Database, what: str) -> None:
    bloat(db)
    async with rebuilding(db) as one:
        holder = hold(db, what)
        with capture_logs() as log:
            await one.run_once()
        assert [(line["event"], line["name"], line["pid"]) for line in log] == [
            ("rebuild.waits", "nightly report", holder.info.backend_pid)
        ]
        assert (remembered(db), left(db)) == ({}, [])
        holder.rollback()
        await one.run_once()
    assert [outcome for outcome, _ in remembered(db).values()] == ["done"]


@pytest.mark.parametrize("what", HELD)
async def test_a_blocked_rebuild_ends_soon_and_its_leftovers_are_dropped_first(db: Database, what: str) -> None:
    """Each phase of a concurrent rebuild waits for others; lock_timeout bounds that too."""
    bloat(db)
    before = sizes(db)
    holder = hold(db, what)
    async with rebuilding(db, limits=BLIND) as one:
        with capture_logs() as log:
            async with asyncio.timeout(10):
                await one.run_once()
        assert [line["event"] for line in log] == ["rebuild.begun", "rebuild.failed"]
        [(index, (outcome, wait_s))] = remembered(db).items()
        assert (outcome, wait_s) == ("failed", 600.0)
        assert [name.startswith(f"{index}_cc") for name in left(db)] == [True]
        await wait_until_async(lambda: not db.server_sessions(SESSION), 5, "the connection is closed")

        holder.rollback()
        db.execute("create index theirs_ccnew on supervisor.job (kind)")  # named like a leftover, but not ours
        db.server.execute(
            "update pg_index set indisvalid = false where indexrelid = 'supervisor.theirs_ccnew'::regclass", db.name
        )
        with capture_logs() as log:
            await one.run_once()
        assert log[0]["event"] == "rebuild.cleared"
        assert left(db) == ["theirs_ccnew"], "only what a rebuild of ours has left"
        assert remembered(db)[index][0] == "failed", "it is not tried again at once"

        if what == "a reader":  # it blocks the rebuild only after the indexes were swapped
            assert sizes(db)[index] < 0.2 * before[index]
            return
        db.execute("update supervisor.rebuild set next_at = now() where index_name = %s", [index])
        for _ in range(3):
            await one.run_once()
    assert remembered(db)[index][0] == "done"
    assert sizes(db)[index] < 0.2 * before[index]


async def test_only_one_rebuild_runs_in_a_cluster_at_a_time(db: Database) -> None:
    bloat(db)
    holder = hold(db, "a writer")
    slow = RebuildLimits(old_s=3600, step_s=0.05, lock_s=30)
    async with rebuilding(db, limits=slow) as one, rebuilding(db) as other:
        looking = asyncio.create_task(one.run_once())
        await wait_until_async(lambda: under_way(db))
        await other.run_once()
        await wait_until_async(lambda: len(db.server_sessions(SESSION)) == 1, 5, "the other one's connection is closed")
        assert len(remembered(db)) == 1
        holder.rollback()
        await looking
    assert [outcome for outcome, _ in remembered(db).values()] == ["done"]


async def test_a_rebuild_yields_to_sessions_that_need_the_table(db: Database) -> None:
    """A manual vacuum or a migration would wait for the rebuild, and all claims would wait behind the migration."""
    bloat(db)
    holder = hold(db, "a writer")
    slow = RebuildLimits(old_s=3600, step_s=0.05, lock_s=30)
    async with rebuilding(db, limits=slow) as one:
        with capture_logs() as log:
            looking = asyncio.create_task(one.run_once())
            await wait_until_async(lambda: under_way(db))
            async with await db.aconnect(application_name="by hand") as conn, asyncio.timeout(15):
                await conn.execute("vacuum supervisor.job")
            await looking
        assert [line["event"] for line in log] == ["rebuild.begun", "rebuild.gave_way"]
        assert "by hand" in log[1]["reason"]
        holder.rollback()


async def test_a_stop_aborts_the_rebuild(db: Database) -> None:
    bloat(db)
    holder = hold(db, "a writer")
    slow = RebuildLimits(old_s=3600, step_s=0.05, lock_s=30)
    async with rebuilding(db, limits=slow, watch_every_s=0.02) as one:
        running = asyncio.create_task(one.run())
        await wait_until_async(lambda: under_way(db))
        one.stop()
        await wait_until_async(lambda: not db.server_sessions(SESSION), 5, "the server has ended the statement")
        assert not running.done()
        assert [outcome for outcome, _ in remembered(db).values()] == ["begun"]
        running.cancel()
        await asyncio.wait({running})
        holder.rollback()


@pytest.mark.pg("15", "18")
async def test_a_missing_right_to_rebuild_is_logged_once(db: Database, roles: Roles) -> None:
    bloat(db)
    address = roles.login("reader")
    async with rebuilding(db, address) as one:
        with capture_logs() as log:
            await one.run_once()
            await one.run_once()
    [line] = log
    assert line["event"] == "rebuild.refused"
    assert "may not rebuild index" in line["reason"]
    assert "grant the tables' owner to" in line["remedy"]
    assert remembered(db) == {}


@pytest.mark.pg("18")
async def test_a_worker_may_rebuild_and_not_drop(db: Database, roles: Roles) -> None:
    bloat(db)
    address = roles.login("worker")
    async with rebuilding(db, address) as one:
        await one.run_once()
        assert [outcome for outcome, _ in remembered(db).values()] == ["done"]
        # A worker cannot see the age of other roles' transactions. It treats those that stay open as old.
        holder = hold(db, "a snapshot")
        with capture_logs() as log:
            await one.run_once()
        assert [(line["event"], line["age_s"]) for line in log] == [("rebuild.waits", None)]
        holder.rollback()
        await one.run_once()
    assert [outcome for outcome, _ in remembered(db).values()] == ["done", "done"]
    holder = hold(db, "a writer")
    async with rebuilding(db, limits=BLIND) as owner:
        await owner.run_once()
    [index] = left(db)
    holder.rollback()
    async with rebuilding(db, address) as one:
        with capture_logs() as log:
            await one.run_once()
            await one.run_once()
    assert [line["event"] for line in log] == ["rebuild.refused"], "only the owner may drop what was left"
    assert f"drop index concurrently supervisor.{index}" in log[0]["remedy"]
    assert left(db) == [index], "and no second one is made"


async def test_a_rebuild_works_and_yields_behind_a_session_proxy(db: Database, server: Server) -> None:
    """The proxy reports a process id of its own, which no lock of the server has."""
    bloat(db)
    holder = hold(db, "a writer")
    slow = RebuildLimits(old_s=3600, step_s=0.05, lock_s=30)
    with PgBouncer(server, mode="session") as proxy, capture_logs() as log:
        async with rebuilding(db, proxy.conninfo(db.name), limits=slow, direct_hosts=f"127.0.0.1:{proxy.port}") as one:
            looking = asyncio.create_task(one.run_once())
            await wait_until_async(lambda: under_way(db))
            async with await db.aconnect() as conn, asyncio.timeout(15):
                await conn.execute("vacuum supervisor.job")
            await looking
    holder.rollback()
    assert [line["event"] for line in log] == ["rebuild.begun", "rebuild.gave_way"]


async def test_nothing_is_rebuilt_over_the_url_of_another_database(db: Database) -> None:
    bloat(db)
    async with rebuilding(db, db.conninfo, listen_database_url=make_conninfo(db.conninfo, dbname="postgres")) as one:
        with capture_logs() as log:
            await one.run_once()
    assert [line["event"] for line in log] == ["rebuild.refused"]
    assert "points to the database postgres" in log[0]["reason"]


async def test_a_rebuild_behind_a_pooler_needs_a_direct_url(db: Database, server: Server) -> None:
    bloat(db)
    with PgBouncer(server) as pooler:
        pooled = pooler.conninfo(db.name)
        async with rebuilding(db, pooled) as one:
            with capture_logs() as log:
                await one.run_once()
                await one.run_once()
        assert [line["event"] for line in log] == ["rebuild.refused"]
        assert "SUPERVISOR_LISTEN_DATABASE_URL" in log[0]["remedy"]
        assert remembered(db) == {}
        async with rebuilding(db, pooled, listen_database_url=db.conninfo) as one:
            await one.run_once()
    assert [outcome for outcome, _ in remembered(db).values()] == ["done"]
