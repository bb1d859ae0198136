"""Results of short jobs are stored several at a time, and those that others wait for at once."""

import asyncio

from supervisor import Job, handler
from supervisor.core.client.enqueueing import NewJob, enqueue_many
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.results import result_writer
from supervisor.service.worker.state.claim_size import Capacity
from tests.support.blocks import EMPTY_WRITE
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.waiting import wait_until_async

JOBS = 60


@handler("c.short")
async def short() -> None:
    await asyncio.sleep(0.001)


async def stored_in(db: Database):
    """How many transactions stored the ends of the jobs; *concurrency* is 1, so they end one after the other."""
    enqueue_many(db.connect(), [NewJob("c.short")] * JOBS)
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.statuses() == {"done": JOBS})
    return int(db.value("select count(distinct finished_at)::int from supervisor.history"))


async def test_short_jobs_share_a_round_trip(db: Database):
    assert await stored_in(db) <= JOBS // 2


async def test_a_permit_of_a_limited_queue_is_given_back_at_once(db: Database):
    db.execute("select supervisor.set_queue('default', max_running => 1)")
    db.execute("select supervisor.count_queue('default', limited_at, '{}', '{}') from supervisor.queue")
    assert await stored_in(db) == JOBS


@handler("c.waits")
async def waits(job: Job) -> None:
    await job.wait_for("never")


@handler("c.commits")
async def commits(job: Job) -> None:
    async with job.transaction() as conn:
        await conn.execute(EMPTY_WRITE)


async def test_workflows_are_suspended_together(db: Database, monkeypatch):
    monkeypatch.setattr(result_writer, "_BATCH_S", 3600)
    enqueue_many(db.connect(), [NewJob("c.waits")] * 10)
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.value("select count(*) from supervisor.gated") == 10)
    assert db.value("select count(distinct xmin::text) from supervisor.gated") <= 3


@handler("c.returns", result_for=60)
async def returns() -> int:
    await asyncio.sleep(0.01)
    return 7


async def test_results_are_stored_together(db: Database, monkeypatch):
    monkeypatch.setattr(result_writer, "_BATCH_RESULTS_S", 3600)
    enqueue_many(db.connect(), [NewJob("c.returns")] * 10)
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.value("select count(*) from supervisor.result") == 10)
    assert db.value("select count(distinct stored_at) from supervisor.result") <= 5


async def test_a_result_does_not_wait_as_long_as_a_plain_success(db: Database, monkeypatch):
    monkeypatch.setattr(result_writer, "_BATCH_S", 3600)
    enqueue_many(db.connect(), [*[NewJob("c.short")] * 30, NewJob("c.returns"), *[NewJob("c.hangs")] * 2])
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.value("select count(*) from supervisor.result") == 1)


async def test_jobs_that_finish_in_their_transactions_all_leave_the_scoreboard(db: Database):
    enqueue_many(db.connect(), [NewJob("c.commits")] * 10)
    async with worker(db.conninfo, concurrency=1, prefetch=100) as one:
        await wait_until_async(lambda: one.claim_loop.jobs_done == 10 and not one.claim_loop.unstored_count)
        board = one.board.read()
        assert (len(board.entries), board.runs_in_metrics) == (0, 10)


@handler("c.hangs")
async def hangs() -> None:
    await asyncio.Event().wait()


async def test_jobs_that_need_only_be_counted_delay_no_other_outcome(db: Database, monkeypatch):
    monkeypatch.setattr(result_writer, "_BATCH_COUNTS_S", 3600)
    enqueue_many(db.connect(), [*[NewJob("c.commits")] * 30, NewJob("c.waits"), *[NewJob("c.hangs")] * 2])
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.value("select count(*) from supervisor.gated") == 1)


async def test_a_low_backlog_ends_the_batching_for_a_claim(db: Database, monkeypatch):
    monkeypatch.setattr(result_writer, "_BATCH_COUNTS_S", 3600)
    monkeypatch.setattr(Capacity, "_prefetch_now", lambda _: 8)
    claims: list[int] = []
    plan = LaneMarks.plan
    monkeypatch.setattr(LaneMarks, "plan", lambda self: (claims.append(len(one.executor.jobs.backlog)), plan(self))[1])
    enqueue_many(db.connect(), [NewJob("c.commits")] * 20)
    async with worker(db.conninfo, concurrency=1, prefetch=8) as one:
        await wait_until_async(lambda: db.statuses() == {"done": 20})
    assert 0 < claims[1] <= 4  # the backlog when the second claim was sent
