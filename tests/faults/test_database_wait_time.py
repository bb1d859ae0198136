"""A worker's scoreboard shows how long it has waited for the database, so its parent can report the cause."""

import time

from supervisor.core.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.proxy import Proxy
from tests.support.waiting import wait_until_async


async def test_a_request_is_pending_until_the_database_answers(db: Database) -> None:
    """A refusal is no answer: with the table locked each try ends with one, and no job can run."""
    async with worker(db.conninfo, statement_timeout_s=2) as one:
        await wait_until_async(lambda: one.board.read().db_wait_since_ns == 0, what="the first claim is answered")
        locker = db.connect(autocommit=False)
        locker.execute("lock table supervisor.job")
        before = time.monotonic_ns()
        one.claim_loop.wake()
        since = await wait_until_async(lambda: one.board.read().db_wait_since_ns)
        assert since >= before
        await wait_until_async(lambda: one.claim_loop._failures >= 2, what="refused twice")
        assert one.board.read_header().db_wait_since_ns == since, "it was wanted since the first try"
        locker.rollback()
        await wait_until_async(lambda: one.board.read().db_wait_since_ns == 0, what="it has answered")


async def test_a_silent_database_leaves_a_request_pending_and_an_idle_worker_has_none(
    db: Database, proxy: Proxy
) -> None:
    async with worker(proxy.conninfo) as one:
        enqueue(db.connect(), "no.such.kind")
        await wait_until_async(lambda: one.board.read().db_wait_since_ns == 0)
        proxy.freeze()
        assert one.board.read().db_wait_since_ns == 0, "it wants nothing"
        one.claim_loop.wake()
        await wait_until_async(lambda: one.board.read().db_wait_since_ns)
        proxy.thaw()
        await wait_until_async(lambda: one.board.read().db_wait_since_ns == 0)
