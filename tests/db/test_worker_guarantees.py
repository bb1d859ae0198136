"""What a worker starts, stops and stores when its lease ends, a reply is lost or a drain begins.

The worker runs in the test's process, without a parent. So the test decides when its lease is renewed.
"""

import asyncio
import time
from collections import defaultdict

import pytest

from supervisor import Job, cancel_jobs, handler
from supervisor.core.metrics import metrics
from supervisor.core.runtime.clock import to_ns
from supervisor.service.wire.scoreboard import Phase
from tests.support.inside import worker
from tests.support.jobs import enqueue
from tests.support.proxy import Proxy
from tests.support.queue import Holder, sweep
from tests.support.waiting import wait_until_async as until

SHORT_LEASE_S = 0.1
REAP = "update supervisor.session set closed_at = clock_timestamp(), closed_as = 'reaped' where id = %s"
BLOCKED = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"


class Runs:
    """The runs of the kind g.gated. Each lasts until the test lets its job end."""

    current: Runs

    def __init__(self):
        self.started, self.stopped = [], []
        self.may_end = defaultdict(asyncio.Event)

    def end(self, *ids):
        for job_id in ids:
            self.may_end[job_id].set()


@pytest.fixture
def runs():
    Runs.current = Runs()
    return Runs.current


@pytest.fixture
def proxy(db):
    with Proxy(db.conninfo) as made:
        yield made


@handler("g.gated")
async def gated(job: Job, then: str = "return") -> None:
    runs = Runs.current
    runs.started.append(job.id)
    try:
        await runs.may_end[job.id].wait()
    except asyncio.CancelledError:
        runs.stopped.append(job.id)
        raise
    if then == "raise":
        raise RuntimeError("as it was told")


@handler("g.gated_result", result_for=60)
async def gated_result(job: Job) -> int:
    await gated.fn(job)
    return 7


def enqueue_one(db, then, **options):
    """Each of the three ways to end is stored by another statement."""
    if then == "result":
        return enqueue(db, "g.gated_result", **options)[0]
    return enqueue(db, "g.gated", {"then": then}, **options)[0]


def phases(inside):
    return {entry.job_id: entry.phase for entry in inside.board.read().entries}


def renew(inside):
    inside.board.set_lease_until(to_ns(time.monotonic() + 3600))


async def expire(inside):
    """Let the lease of a worker with SHORT_LEASE_S end. Its session stays open, because nobody reaps it."""
    inside.board.set_lease_until(0)
    await until(lambda: time.monotonic() > inside.session.lease_until())


def leases_lost():
    return sum(sample.value for sample in metrics().leases_lost.collect()[0].samples if sample.name.endswith("_total"))


# ---- leases


async def test_a_job_that_is_claimed_after_the_lease_has_ended_starts_only_after_a_renewal(db, runs):
    async with worker(db.conninfo, lease_s=SHORT_LEASE_S) as inside:
        await expire(inside)
        [job] = enqueue(db, "g.gated")
        inside.claim_loop.wake()
        assert await until(lambda: phases(inside)) == {job: Phase.CLAIMED}
        renew(inside)
        await until(lambda: runs.started == [job])


async def test_a_prefetched_job_does_not_start_after_the_lease_has_ended(db, runs):
    first, second = enqueue(db, "g.gated", count=2)
    async with worker(db.conninfo, concurrency=1, prefetch=5, lease_s=SHORT_LEASE_S) as inside:
        renew(inside)
        await until(lambda: runs.started == [first] and second in phases(inside))
        await expire(inside)
        runs.end(first)
        await until(lambda: db.statuses().get("done"))
        assert runs.started == [first]
        renew(inside)
        await until(lambda: runs.started == [first, second])


async def test_a_worker_whose_session_was_reaped_stops_its_runs_drops_its_backlog_and_goes_on(db, runs):
    """It has no room for a claim, so it must ask about its session when it is woken after the lease has ended."""
    first, second = enqueue(db, "g.gated", count=2)
    async with worker(db.conninfo, concurrency=1, prefetch=1, lease_s=SHORT_LEASE_S) as inside:
        renew(inside)
        await until(lambda: runs.started == [first] and second in phases(inside))
        await expire(inside)
        reaped = inside.session.id
        db.execute(REAP, [reaped])
        inside.claim_loop.wake()
        await until(lambda: runs.stopped == [first] and inside.session.id not in (0, reaped))
        renew(inside)
        await until(lambda: not phases(inside), what="the scoreboard is empty")
        [third] = enqueue(db, "g.gated")
        runs.end(third)
        inside.claim_loop.wake()
        await until(lambda: db.statuses().get("done"))
    assert runs.started == [first, third]
    assert db.rows("select id, lease from supervisor.job order by id") == [(first, reaped), (second, reaped)]


@pytest.mark.parametrize("then", ["return", "result"])
async def test_an_outcome_that_waits_to_be_stored_is_dropped_when_its_session_is_reaped(db, runs, then):
    job, lost = enqueue_one(db, then), leases_lost()
    async with worker(db.conninfo) as inside:
        await until(lambda: runs.started and not inside.board.read_header().db_wait_since_ns)
        db.execute(REAP, [inside.session.id])
        runs.end(job)
        await until(lambda: not phases(inside) and not inside.board.read_header().db_wait_since_ns)
    assert (db.statuses(), leases_lost()) == ({"running": 1}, lost + 1)


@pytest.mark.parametrize("then", ["return", "result", "raise"])
async def test_the_outcome_of_a_run_is_dropped_if_another_worker_has_its_job(db, runs, then):
    job, lost = enqueue_one(db, then), leases_lost()
    async with worker(db.conninfo) as inside:
        await until(lambda: runs.started)
        db.execute("update supervisor.job set lease = null")
        other = Holder(db)
        assert other.claim().ids == [job]
        runs.end(job)
        await until(lambda: not phases(inside))
    assert db.rows("select lease, last_error from supervisor.job") == [(other.session, None)]
    assert leases_lost() == lost + 1


async def test_a_fence_stops_the_running_jobs_and_they_are_queued_again_without_a_charge(db, runs):
    ids = enqueue(db, "g.gated", count=2)
    async with worker(db.conninfo, lease_s=SHORT_LEASE_S) as inside:
        renew(inside)
        await until(lambda: runs.started == ids)
        inside.claim_loop.stop_claiming()
        await expire(inside)
        inside.executor.fence()
        await until(lambda: db.statuses() == {"queued": 2})
    assert runs.stopped == ids
    assert db.rows("select distinct attempts, crashes from supervisor.job") == [(0, 0)]


async def test_a_fence_spares_the_jobs_of_a_session_that_the_worker_has_just_opened(db, runs):
    [job] = enqueue(db, "g.gated")
    async with worker(db.conninfo, lease_s=3600) as inside:
        await until(lambda: runs.started)
        inside.executor.fence()
        runs.end(job)
        await until(lambda: db.statuses() == {"done": 1})
    assert (runs.started, runs.stopped) == ([job], [])


async def test_after_a_fence_no_job_starts_until_the_lease_is_renewed(db, runs):
    async with worker(db.conninfo, lease_s=3600) as inside:
        inside.session.note_renewal(time.monotonic() - 3000)
        inside.executor.fence()
        [job] = enqueue(db, "g.gated")
        inside.claim_loop.wake()
        assert await until(lambda: phases(inside)) == {job: Phase.CLAIMED}
        renew(inside)
        await until(lambda: runs.started == [job])


# ---- lost replies and outages


@pytest.mark.parametrize("statement", ["work", "claim_one"])
async def test_after_the_lost_reply_to_a_claim_only_the_known_jobs_move_to_a_new_session(db, runs, proxy, statement):
    [known] = enqueue(db, "g.gated")
    async with worker(proxy.conninfo) as inside:
        await until(lambda: runs.started and inside.short_claims and inside.can_claim())
        old = inside.session.id
        [unknown] = enqueue(db, "g.gated")
        proxy.lose_next(statement)
        inside.claim_loop.wake(unknown if statement == "claim_one" else None)
        await until(lambda: inside.session.id != old)
        assert dict(db.rows("select id, lease from supervisor.job")) == {known: inside.session.id, unknown: old}
        assert sweep(db.connect()) == {unknown: ("released", "queued")}
        runs.end(known)
        await until(lambda: db.statuses().get("done"))
    assert (runs.started.count(known), runs.stopped) == (1, [])


async def test_a_run_is_stopped_if_its_job_did_not_move_to_the_new_session(db, runs, proxy):
    kept, taken = enqueue(db, "g.gated", count=2)
    async with worker(proxy.conninfo) as inside:
        await until(lambda: runs.started == [kept, taken])
        db.execute("update supervisor.job set lease = %s where id = %s", [Holder(db).session, taken])
        proxy.lose_next("work")
        inside.claim_loop.wake()
        assert await until(lambda: runs.stopped) == [taken]


@pytest.mark.parametrize(
    ("then", "statement", "status"),
    [("return", "work", "done"), ("result", "finish_with_results", "done"), ("raise", "settle", "dead")],
)
async def test_an_outcome_whose_reply_was_lost_is_stored_once_and_is_no_lost_lease(
    db, runs, proxy, then, statement, status
):
    job, lost = enqueue_one(db, then, max_attempts=1), leases_lost()
    async with worker(proxy.conninfo) as inside:
        await until(lambda: runs.started and not inside.board.read_header().db_wait_since_ns)
        proxy.lose_next(statement)
        runs.end(job)
        await until(lambda: not phases(inside) and not inside.board.read_header().db_wait_since_ns)
    assert proxy.lost[statement] == 1
    assert db.rows("select status, attempts from supervisor.jobs") == [(status, 1)]
    assert (runs.started, leases_lost()) == ([job], lost)


@pytest.mark.parametrize(("then", "table"), [("return", "history"), ("result", "history"), ("raise", "dead_letter")])
async def test_an_outcome_stays_on_the_scoreboard_and_is_sent_again_until_it_is_stored(db, runs, then, table):
    job = enqueue_one(db, then, max_attempts=1)
    async with worker(db.conninfo) as inside:
        await until(lambda: runs.started)
        with db.connect(autocommit=False) as blocker:
            blocker.execute(f"lock table supervisor.{table} in exclusive mode")
            runs.end(job)
            await until(lambda: db.value(BLOCKED) and phases(inside) == {job: Phase.RETURNED})
            db.execute(
                "select pg_terminate_backend(pid, 10000) from pg_stat_activity where application_name = 'inside'"
            )
        await until(lambda: not phases(inside))
    assert db.rows(f"select id, attempts from supervisor.{table}") == [(job, 1)]
    assert runs.started == [job]


async def test_nothing_is_claimed_while_pending_results_are_at_their_limit(db, runs):
    """Their number is bounded, because they would all run again if the machine were lost."""
    first, second = enqueue(db, "g.gated", count=2)
    runs.end(first)
    async with worker(db.conninfo, concurrency=1, max_unacked=1) as inside:
        await until(lambda: runs.started == [first, second])
        assert not inside.claim_loop.unstored_count
    written_by = "select xmin::text from supervisor.history union select xmin::text from supervisor.job"
    assert len(db.rows(written_by)) == 2


# ---- drain and cancellation


async def test_a_prefetched_job_that_is_cancelled_never_starts(db, runs):
    running, waiting = enqueue(db, "g.gated", count=2)
    async with worker(db.conninfo, concurrency=1, prefetch=5) as inside:
        await until(lambda: runs.started and waiting in phases(inside))
        assert cancel_jobs(db.connect(), waiting) == (0, 1)
        assert inside.executor.cancel(waiting, 2) is None, "that is the token of another run"
        inside.executor.cancel(waiting, 1)
        runs.end(running)
        await until(lambda: db.statuses() == {"done": 1, "cancelled": 1})
    assert runs.started == [running]


async def test_a_drain_releases_the_prefetched_jobs_to_their_places_while_others_still_run(db, runs):
    running, *waiting = enqueue(db, "g.gated", count=3)
    async with worker(db.conninfo, concurrency=1, prefetch=5) as inside:
        await until(lambda: runs.started and len(phases(inside)) == 3)
        assert db.rows("select id from supervisor.job where had_slot") == [(running,)], (
            "for a sweep after a lost machine"
        )
        enqueue(db, "g.gated")
        inside.claim_loop.stop_claiming()
        inside.executor.stop_starting()
        await until(lambda: db.statuses() == {"running": 1, "queued": 3})
        assert [(job.id, job.attempt) for job in Holder(db).claim(2).jobs] == [(job_id, 1) for job_id in waiting]
    assert runs.started == [running]


@pytest.mark.parametrize("by_id", [False, True], ids=["work", "claim_one"])
async def test_the_jobs_of_a_claim_that_was_under_way_when_a_drain_began_are_released(db, runs, by_id):
    [running] = enqueue(db, "g.gated")
    async with worker(db.conninfo) as inside:
        await until(lambda: runs.started and not inside.board.read_header().db_wait_since_ns)
        with db.connect(autocommit=False) as blocker:
            blocker.execute("select pg_advisory_xact_lock(supervisor.claims_key())")
            [late] = enqueue(db, "g.gated")
            inside.claim_loop.wake(late if by_id else None)
            await until(lambda: db.value(BLOCKED))
            inside.claim_loop.stop_claiming()
        state = "select claims, lease, attempts from supervisor.job where id = %s"
        await until(lambda: db.rows(state, [late]) == [(1, None, 0)], what="it was claimed and released")
        inside.claim_loop.wake()
        runs.end(running)
        await until(lambda: db.statuses().get("done"))
        assert db.rows(state, [late]) == [(1, None, 0)], "the last acknowledgement claimed nothing"
    assert runs.started == [running]
