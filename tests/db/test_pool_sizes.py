"""A pool for handlers keeps the connections that it needs, and with `auto` follows what the server can spare."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial

import pytest
from psycopg_pool import PoolTimeout

from supervisor.core.db.connections import pool_limits, pool_sizer
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.link import Link
from supervisor.core.db.connections.pool_sizer import ConnectionLimit, share_of
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.db.queries.last_statement import send_last
from tests.support.database import Database
from tests.support.pooled_sessions import claimed, ending
from tests.support.waiting import wait_until_async

both_pools = pytest.mark.parametrize("in_thread", [False, True], ids=["async", "sync"])


@asynccontextmanager
async def borrowed(pools: HandlerPools, in_thread: bool) -> AsyncIterator[int]:
    """Hold a connection of one of the two pools, and yield its process id."""
    if not in_thread:
        async with pools.connection() as conn:
            yield conn.info.backend_pid
        return
    with ExitStack() as stack:
        sync = await asyncio.to_thread(stack.enter_context, pools.sync_connection(math.inf, lambda _: None))
        yield sync.info.backend_pid


@asynccontextmanager
async def automatic(db: Database, most: int, timeout_s: float = 30) -> AsyncIterator[HandlerPools]:
    link = Link(db.conninfo, name="t", statement_timeout_s=15, connect_timeout_s=30)
    pools = HandlerPools(db.conninfo, name="t", size=2, timeout_s=timeout_s, connect_timeout_s=30)
    pools.size_automatically(lambda: most, partial(link.call, partial(worker_sql.connection_limits, schema=db.schema)))
    try:
        yield pools
    finally:
        await pools.close()
        await link.close()


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_limits, "EXPIRY_INTERVAL_S", 0.02)
    monkeypatch.setattr(pool_sizer, "_EVERY_S", 0.02)


def test_pools_grow_above_a_quarter_of_free_connections_and_shrink_below_a_tenth() -> None:
    assert share_of([ConnectionLimit(100, 35, 4)]) == 10
    assert share_of([ConnectionLimit(100, 80, 4)]) == 0
    assert share_of([ConnectionLimit(100, 98, 4)]) == -2
    assert share_of([ConnectionLimit(100, 35, 4), ConnectionLimit(20, 11, 4)]) == 1


def test_slots_leave_at_most_thirty_connections_of_a_large_server_free() -> None:
    assert share_of([ConnectionLimit(500, 380, 3)]) == 0
    assert share_of([ConnectionLimit(500, 380, 3)], are_needed=True) == 30
    assert share_of([ConnectionLimit(100, 35, 4)], are_needed=True) == 10


@both_pools
async def test_a_pool_grows_to_the_concurrency_and_shrinks_when_idle(
    db: Database, in_thread: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with automatic(db, most=5) as pools:
        async with AsyncExitStack() as stack:
            assert len({await stack.enter_async_context(borrowed(pools, in_thread)) for _ in range(5)}) == 5
            monkeypatch.setattr(pools, "_timeout_s", 0.2)
            with pytest.raises(PoolTimeout, match="SUPERVISOR_POOL_SIZE"):
                await stack.enter_async_context(borrowed(pools, in_thread))
        assert pools.stats() == {"open": 5, "idle": 5, "waiting": 0}
        monkeypatch.setattr(pool_limits, "MAX_EXTRA_IDLE_S", 0.0)
        await wait_until_async(lambda: pools.stats()["open"] == 2)


@both_pools
async def test_a_pool_grows_only_while_connections_are_spare_and_gives_them_up_when_none_are(
    db: Database, in_thread: bool
) -> None:
    others = "select count(*) from pg_stat_activity where datname = current_database()"
    async with automatic(db, most=10) as pools:
        async with AsyncExitStack() as stack:
            for _ in range(2):
                await stack.enter_async_context(borrowed(pools, in_thread))
            db.execute(f"alter database {db.name} connection limit {db.value(others) + 1}")
            third = asyncio.create_task(stack.enter_async_context(borrowed(pools, in_thread)))
            await wait_until_async(pools.waiters)
            await asyncio.sleep(0.3)  # many checks of the server
            assert pools.stats() == {"open": 2, "idle": 0, "waiting": 1}
            assert pools.remedy.startswith("raise the connection limit of the database")
            db.execute(f"alter database {db.name} connection limit 100")
            await third
        assert pools.stats()["open"] == 3
        db.execute(f"alter database {db.name} connection limit 1")
        await wait_until_async(lambda: pools.stats()["open"] == 2, 5)


async def test_a_pool_grows_by_one_step_for_each_answer_of_the_server(db: Database) -> None:
    answers = asyncio.Queue()
    pools = HandlerPools(db.conninfo, name="t", size=2, timeout_s=30, connect_timeout_s=30)
    pools.size_automatically(lambda: 100, answers.get)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(pools.close)
        loans = [asyncio.create_task(stack.enter_async_context(pools.connection())) for _ in range(12)]
        for opened in (2, 10):
            await wait_until_async(lambda: pools.stats()["open"] >= opened)  # noqa: B023 - it is awaited here
            assert len(pools.waiters()) == 12 - opened
            answers.put_nowait([ConnectionLimit(1000, 10, 1)])
        await asyncio.gather(*loans)
        assert "max_connections" not in pools.remedy


async def test_connections_that_both_began_a_transaction_for_one_waiter_are_both_kept(db: Database) -> None:
    holder, jobs = claimed(db, 2)
    pools = HandlerPools(db.conninfo, name="t", size=2, timeout_s=30, connect_timeout_s=30)

    async def two_at_once() -> set[int]:
        async with borrowed(pools, False) as one, borrowed(pools, False) as other:
            return {one, other}

    async def wait_in_line() -> None:
        async with pools.connection():
            pass

    try:
        before = await two_at_once()
        async with pools.connection() as first, pools.connection() as second:
            waiter = asyncio.create_task(wait_in_line())
            await wait_until_async(pools.waiters)
            for lent, job in zip((first, second), jobs, strict=True):
                assert await send_last(lent, db.schema, ending(holder, job))
        await waiter
        await wait_until_async(lambda: pools.stats() == {"open": 2, "idle": 2, "waiting": 0})
        assert (
            db.value("select count(*) from pg_stat_activity where datname = %s and state ~ 'in trans'", [db.name]) == 0
        )
        assert await two_at_once() == before
    finally:
        await pools.close()
