"""Automatic pools leave room in a pooler, and a pooler without room costs no lease."""

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial

import psycopg
import pytest

from supervisor.core.db.connections import pool_sizer
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.link import Link
from supervisor.core.db.connections.pooler_probe import free_connections
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.runtime import direct_hosts
from tests.support.jobs import enqueue, wait_done
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import left_behind
from tests.support.waiting import wait_until_async

SLOTS = 20
RESERVE = 6  # these pools have no sessions, which would add to it


@asynccontextmanager
async def busy_pools(url, *, hold_s=3600.0, configured_max=None):
    """The pools of a worker in which every slot runs one transaction after another."""
    link = Link(url, name="t", statement_timeout_s=15, connect_timeout_s=30)
    pools = HandlerPools(url, name="t", size=2, timeout_s=120, connect_timeout_s=30)
    limits = partial(link.call, partial(worker_sql.connection_limits, schema="supervisor"))
    pools.size_automatically(lambda: SLOTS, limits, configured_max)

    async def slot():
        while True:
            async with pools.connection() as conn:
                await conn.execute("select 1")
                await asyncio.sleep(hold_s)

    slots = [asyncio.create_task(slot()) for _ in range(SLOTS)]
    try:
        yield pools
    finally:
        for one in slots:
            one.cancel()
        await asyncio.wait(slots)
        await pools.close()
        await link.close()


@pytest.fixture(autouse=True)
def frequent_probes(monkeypatch):
    monkeypatch.setattr(pool_sizer, "_PROBE_PAUSES_S", (0.0, 0.1, 0.5))


@pytest.mark.parametrize(("size", "workers", "hold_s"), [(20, 1, 3600), (20, 3, 3600), (14, 1, 0.1)])
async def test_pools_grow_but_leave_a_reserve_in_a_small_pooler(db, server, size, workers, hold_s):
    async with AsyncExitStack() as stack:
        url = stack.enter_context(PgBouncer(server, pool=size)).conninfo(db.name)
        each = [await stack.enter_async_context(busy_pools(url, hold_s=hold_s)) for _ in range(workers)]

        def opened():
            return sum(one.stats()["open"] for one in each)

        await wait_until_async(lambda: opened() > 2 * workers and all(one._sizer._vain_probes == 2 for one in each), 60)
        assert opened() <= size - RESERVE // 2
        assert "default_pool_size" in each[0].remedy


async def test_a_pool_reaches_the_concurrency_and_shrinks_when_others_fill_the_pooler(db, server):
    with PgBouncer(server, pool=30) as pooler:
        url = pooler.conninfo(db.name)
        async with busy_pools(url, hold_s=0.3) as pools, AsyncExitStack() as others:
            await wait_until_async(lambda: pools.stats()["open"] == SLOTS, 60)
            for _ in range(15):
                conn = await others.enter_async_context(await psycopg.AsyncConnection.connect(url))
                await conn.execute("select 1")
            await wait_until_async(lambda: pools.stats()["open"] < 15, 60)


@pytest.mark.parametrize(("size", "has_room"), [(16, False), (60, True)])
async def test_pools_leave_a_reserve_in_a_listed_session_pooler(db, server, monkeypatch, size, has_room):
    with PgBouncer(server, pool=size, mode="session") as pooler:
        monkeypatch.setattr(direct_hosts, "_named", {f"127.0.0.1:{pooler.port}"})
        url = pooler.conninfo(db.name)
        async with busy_pools(url, hold_s=0.1) as pools:
            if has_room:
                await wait_until_async(lambda: pools.stats()["open"] == SLOTS, 60)
            else:
                await wait_until_async(lambda: pools.stats()["open"] > 2 and pools._sizer._vain_probes == 2, 60)
            assert pools.stats()["open"] < size - RESERVE // 2
            async with asyncio.timeout(30), await psycopg.AsyncConnection.connect(url) as application:
                await application.execute("select 1")


async def test_a_listed_server_is_not_probed(db, monkeypatch):
    monkeypatch.setattr(direct_hosts, "_named", {"127.0.0.1"})
    async with busy_pools(db.conninfo) as pools:
        await wait_until_async(lambda: pools.stats()["open"] == SLOTS, 60)
        assert pools._sizer._probed_at < 0


async def test_a_probe_needs_hardly_more_clients_than_the_pooler_has_free_connections(db, server):
    with PgBouncer(server, pool=4, clients=10) as pooler:
        async with free_connections(pooler.conninfo(db.name), 14) as free:
            assert free in range(1, 5)
        assert "max_client_conn)" not in pooler.log()


async def test_probes_stop_once_the_pooler_has_refused_a_client(db, server):
    with PgBouncer(server, pool=40, clients=16) as pooler:
        async with busy_pools(pooler.conninfo(db.name)) as pools:
            await wait_until_async(lambda: "max_client_conn" in pools.remedy, 60)
            assert pools.stats()["open"] <= 16 - RESERVE


async def test_a_stated_maximum_replaces_the_probe(db, server):
    with PgBouncer(server, pool=RESERVE) as pooler:
        async with busy_pools(pooler.conninfo(db.name), configured_max=5) as pools:
            await wait_until_async(lambda: pools.stats()["open"] == 5)
            assert (len(pools.waiters()), pools.remedy) == (SLOTS - 5, "raise SUPERVISOR_POOL_MAX")


async def test_probes_take_turns_and_leave_nothing_in_the_sessions(db, server):
    with PgBouncer(server, pool=6) as pooler:
        url = pooler.conninfo(db.name)
        async with free_connections(url, 10) as first, free_connections(url, 10) as second:
            assert (first in range(1, 7), second) == (True, None)
        assert not left_behind(url)


async def test_own_connections_between_two_transactions_are_not_free(db, server):
    with PgBouncer(server, pool=6) as pooler:
        async with free_connections(pooler.conninfo(db.name), 10, own=4) as free:
            assert free in (1, 2)


def test_a_job_keeps_its_lease_while_the_pooler_is_full(db, server, service, open_dir):
    with PgBouncer(server, pool=3) as pooler:
        url = pooler.conninfo(db.name)
        one = service(processes=1, lease_s=5, database_url=url, listen_database_url=db.conninfo)
        [job_id] = enqueue(db, "t.wait", {"file": str(open_dir / "go")})
        db.wait_for("select count(*) from effects", 1)
        with ExitStack() as others:
            for _ in range(3):
                others.enter_context(psycopg.connect(url)).execute("select 1")
            time.sleep(7)  # longer than the lease
        (open_dir / "go").touch()
        wait_done(db, 1)
        assert (one.events("lease.fencing"), db.effects("start")) == ([], {job_id: 1})
        one.stop()
