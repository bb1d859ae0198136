"""A plain handler's waits inside the service end at the job's timeout, so its worker is not killed."""

import asyncio
import itertools
import threading

import pytest

from supervisor import Job, handler
from supervisor.core.client.enqueueing import enqueue
from supervisor.core.db.connections.handler_pools import HandlerPools
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.proxy import Proxy
from tests.support.waiting import wait_until_async

let_go = threading.Event()


@handler("o.holds")
def holds(job: Job) -> None:
    """Keep the only connection for as long as the test wants."""
    with job.transaction():
        let_go.wait(30)


@handler("o.locks", kill_after=1)
def locks(job: Job) -> None:
    with job.transaction() as conn:
        conn.execute("lock table effects")


async def test_the_wait_for_a_connection_is_a_time_out(db: Database) -> None:
    let_go.clear()
    async with worker(db.conninfo, pool_size=1) as one:
        first = enqueue(db.connect(), "o.holds").id
        one.claim_loop.wake()
        await wait_until_async(lambda: any(run.conn is not None for run in one.executor.running.values()))
        second = enqueue(db.connect(), "o.holds", timeout=0.3, max_attempts=1).id
        one.claim_loop.wake()
        try:
            await wait_until_async(lambda: db.statuses() == {"dead": 1, "running": 1})
            assert "timeout" in db.value("select last_error from supervisor.jobs where id = %s", [second])
        finally:
            let_go.set()
        await wait_until_async(lambda: db.statuses() == {"dead": 1, "done": 1})
        assert db.value("select id from supervisor.jobs where status = 'done'") == first


async def test_a_wait_for_the_server_is_a_time_out(db: Database) -> None:
    """The wait ends before `kill_after`, so the worker and its other jobs go on."""
    locker = db.connect(autocommit=False)
    locker.execute("lock table effects")
    async with worker(db.conninfo) as one:
        enqueue(db.connect(), "o.locks", timeout=0.3, max_attempts=1)
        one.claim_loop.wake()
        await wait_until_async(lambda: db.statuses() == {"dead": 1})
        assert "timeout" in db.value("select last_error from supervisor.jobs")


@pytest.mark.parametrize("kind", ["async", "plain"])
async def test_a_pool_is_back_as_soon_as_the_database_is(kind: str, db: Database, proxy: Proxy) -> None:
    """The pauses between attempts to connect must not grow with the length of the outage."""
    pools = HandlerPools(proxy.conninfo, name="t", size=2, timeout_s=60, connect_timeout_s=5)
    refused = itertools.count()
    tries = 0
    away = True

    def refuse(_: int) -> bool:
        nonlocal tries
        tries = next(refused)
        return away

    proxy.refuse = refuse
    got: list[object] = []

    async def take() -> None:
        async with pools.connection() as conn:
            got.append(await (await conn.execute("select 1")).fetchone())

    def take_plainly() -> None:
        with pools.sync_connection(float("inf"), lambda _: None) as conn:
            got.append(conn.execute("select 1").fetchone())

    taking = asyncio.ensure_future(take() if kind == "async" else asyncio.to_thread(take_plainly))
    await wait_until_async(lambda: tries >= 8, 12, "it tries at a steady pace")
    away = False
    await wait_until_async(lambda: got, 10)
    assert got == [(1,)]
    await taking
    await pools.close()


async def test_handlers_that_ask_while_the_pool_opens_get_connections_even_if_the_first_is_cancelled(db):
    pools = HandlerPools(db.conninfo, name="t", size=2, timeout_s=60, connect_timeout_s=5)

    async def ask():
        async with pools.connection() as conn:
            return await (await conn.execute("select 1")).fetchone()

    first, *others = [asyncio.create_task(ask()) for _ in range(3)]
    asyncio.get_running_loop().call_soon(first.cancel)
    try:
        assert await asyncio.gather(*others) == [(1,), (1,)]
    finally:
        await pools.close()
