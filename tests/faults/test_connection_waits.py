"""A job is not charged for the time in which it waits for one of the worker's connections, and that wait is bounded."""

import asyncio
import threading
import time

import pytest

from supervisor import Job, handler
from supervisor.core.client.enqueueing import enqueue
from supervisor.core.db.connections.handler_pools import HandlerPools
from tests.support.database import Database
from tests.support.inside import Inside, worker
from tests.support.waiting import wait_until_async

let_go = threading.Event()
both_pools = pytest.mark.parametrize("way", ["async", "sync"])


async def hold(job: Job, hangs: bool = False, twice: bool = False) -> None:
    async with job.transaction():
        if twice:
            async with job.transaction():
                pass
        while hangs or not let_go.is_set():
            await asyncio.sleep(0.01)


def hold_in_thread(job: Job, hangs: bool = False, twice: bool = False) -> None:
    with job.transaction():
        if twice:
            with job.transaction():
                pass
        while hangs or not let_go.is_set():
            job.raise_if_cancelled()
            time.sleep(0.01)


for role in ("holder", "user"):
    handler(f"waits.{role}.async")(hold)
    handler(f"waits.{role}.sync")(hold_in_thread)


async def occupy(db: Database, one: Inside, way: str) -> None:
    let_go.clear()
    enqueue(db.connect(), f"waits.holder.{way}")
    one.claim_loop.wake()
    await wait_until_async(lambda: any(run.conn is not None for run in one.executor.running.values()))


@pytest.fixture
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pools give up after a second instead of thirty."""
    create = HandlerPools.__init__
    monkeypatch.setattr(HandlerPools, "__init__", lambda *args, **named: create(*args, **named | {"timeout_s": 1.0}))


@both_pools
@pytest.mark.parametrize("progress_timeout", [None, 60])
async def test_the_timeout_counts_the_work_of_a_job_but_not_its_wait(
    db: Database, way: str, progress_timeout: float | None
) -> None:
    async with worker(db.conninfo, pool_size=1) as one:
        await occupy(db, one, way)
        options = {"timeout": 1.5, "progress_timeout": progress_timeout, "max_attempts": 1}
        healthy = enqueue(db.connect(), f"waits.user.{way}", **options).id
        one.claim_loop.wake()
        await wait_until_async(lambda: len(one.executor.running) == 2)
        await asyncio.sleep(2)
        hanging = enqueue(db.connect(), f"waits.user.{way}", {"hangs": True}, **options).id
        one.claim_loop.wake()
        let_go.set()
        await wait_until_async(lambda: db.statuses() == {"done": 2, "dead": 1}, 12)
    ends = dict(db.rows("select id, coalesce(last_error, status) from supervisor.jobs"))
    assert ends[healthy] == "done"
    assert ends[hanging].startswith("timeout")
    assert "progress" not in ends[hanging].partition("\n")[0]


@both_pools
@pytest.mark.usefixtures("short_waits")
async def test_a_job_that_other_jobs_crowd_out_is_queued_again_without_using_an_attempt(db: Database, way: str) -> None:
    async with worker(db.conninfo, pool_size=1) as one:
        await occupy(db, one, way)
        job = enqueue(db.connect(), f"waits.user.{way}", max_attempts=2).id
        one.claim_loop.wake()
        try:
            ran = "select claims > 1 or status = 'queued' and claims = 1 from supervisor.jobs where id = %s"
            await wait_until_async(lambda: db.value(ran, [job]))
        finally:
            let_go.set()
        await wait_until_async(lambda: one.claim_loop.wake() or db.statuses() == {"done": 2})
    assert db.value("select attempts from supervisor.jobs where id = %s", [job]) == 1


@both_pools
@pytest.mark.usefixtures("short_waits")
async def test_a_crowded_out_job_fails_its_last_attempt_with_the_name_of_the_setting(db: Database, way: str) -> None:
    async with worker(db.conninfo, pool_size=1) as one:
        await occupy(db, one, way)
        enqueue(db.connect(), f"waits.user.{way}", max_attempts=1)
        one.claim_loop.wake()
        try:
            await wait_until_async(lambda: db.statuses() == {"running": 1, "dead": 1})
        finally:
            let_go.set()
        await wait_until_async(lambda: db.statuses() == {"done": 1, "dead": 1})
    assert "SUPERVISOR_POOL_SIZE" in db.value("select last_error from supervisor.jobs where status = 'dead'")


@both_pools
@pytest.mark.usefixtures("short_waits")
async def test_a_job_that_waits_for_its_own_connection_uses_an_attempt(db: Database, way: str) -> None:
    async with worker(db.conninfo, pool_size=1) as one:
        enqueue(db.connect(), f"waits.user.{way}", {"twice": True}, max_attempts=5)
        one.claim_loop.wake()
        await wait_until_async(lambda: db.rows("select status, attempts from supervisor.jobs") == [("queued", 1)])
