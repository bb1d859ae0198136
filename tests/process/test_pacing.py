"""A job goes where it can make progress: to an idle interpreter, and not into a line for connections."""

import asyncio
import math
from collections import Counter
from pathlib import Path

import pytest

from supervisor.core.model.claims import Lane, mark_at
from supervisor.queues import set_queue
from supervisor.service.worker.pacing import rule
from supervisor.workflows.worker.step_store import StepStore
from tests.support import inside, pacing_handlers
from tests.support.jobs import enqueue, enqueue_all
from tests.support.waiting import wait_until, wait_until_async

HANDLERS = pacing_handlers.__name__
SECONDS = 0.25


def shares(db, notes: Path) -> list[int]:
    """Wait until all jobs are done, and return how many of those with *notes* each worker has run."""
    db.wait_for("select count(*) from supervisor.job", 0, 100)
    return sorted(Counter(notes.read_text().split()).values())


def slow_down_claims(db) -> None:
    """A kind is seen to compute only if its job gets a processor before further claims, even on a busy machine."""
    db.execute(
        "create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.1); return null; end';"
        "create trigger slow after update on supervisor.job for each row when (new.claims > old.claims)"
        " execute function slow()"
    )


def running(db, kind: str) -> int:
    return db.value("select count(*) from supervisor.jobs where status = 'running' and kind = %s", [kind])


@pytest.mark.parametrize("kind", ["p.sync", "p.async", "p.to_thread", "p.workflow"])
def test_the_first_burst_of_computing_jobs_is_spread_over_the_workers(db, service, open_dir, kind):
    service(handlers=HANDLERS, processes=3).wait_event("worker.ready", 60, count=3)
    enqueue(db, kind, {"seconds": SECONDS, "notes": str(open_dir / "notes")}, count=6)
    found = shares(db, open_dir / "notes")
    assert (len(found), max(found) <= 3) == (3, True), found


@pytest.mark.parametrize("kind", ["p.workflow", "p.async_workflow"])
@pytest.mark.parametrize(("claims", "statement"), [(0, "store"), (1, "load"), (1, "store")])
async def test_a_wait_for_the_journal_before_the_first_step_lets_no_further_job_start(
    db, monkeypatch, kind, claims, statement
):
    """A worker's first statement for steps is slow, because it also opens a connection."""
    monkeypatch.setattr(rule, "RECENT_S", math.inf)
    send_batch, is_sending, may_send = StepStore._send_batch, asyncio.Event(), asyncio.Event()

    async def send_late(store, batch):
        if batch[0].method == statement:
            is_sending.set()
            await may_send.wait()
        await send_batch(store, batch)

    monkeypatch.setattr(StepStore, "_send_batch", send_late)
    enqueue(db, kind)
    db.execute("update supervisor.job set claims = %s", [claims])
    async with inside.worker(db.conninfo, prefetch=None) as one:
        try:
            await asyncio.wait_for(is_sending.wait(), 60)
            for _ in range(5):
                await asyncio.sleep(rule.PERIOD_S)
                assert not one.can_claim()
        finally:
            may_send.set()
        await wait_until_async(lambda: db.statuses() == {"done": 1}, 60)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", ["p.sync", "p.async"])
def test_later_bursts_are_spread_over_supervisors_however_they_become_due(db, service, open_dir, kind):
    for _ in range(2):
        service(handlers=HANDLERS, processes=1)

    def burst(way: str, **options) -> list[dict]:
        return [{"kind": kind, "payload": {"seconds": SECONDS, "notes": str(open_dir / way)}, **options}] * 6

    found = {}
    enqueue_all(db, [{"kind": "p.empty"}] * 2000 + burst("behind short jobs"))
    found["behind short jobs"] = shares(db, open_dir / "behind short jobs")
    enqueue_all(db, burst("by time", delay=0.5))
    found["by time"] = shares(db, open_dir / "by time")
    [first] = enqueue(db, "p.empty", delay=0.5)
    enqueue_all(db, burst("by a prerequisite", after=[first]))
    found["by a prerequisite"] = shares(db, open_dir / "by a prerequisite")
    enqueue(db, kind, count=500)
    db.wait_for("select count(*) from supervisor.job", 0, 100)
    slow_down_claims(db)
    enqueue_all(db, burst("after short jobs of the same kind", delay=0.2))
    found["same kind"] = shares(db, open_dir / "after short jobs of the same kind")
    assert all(max(one) <= 4 for one in found.values()), found


def test_computing_jobs_that_wait_for_each_other_reach_the_concurrency(db, service, open_dir):
    service(handlers=HANDLERS, processes=1, concurrency=3)
    enqueue(db, "p.spin", {"until": str(open_dir / "go")}, count=3)
    wait_until(lambda: running(db, "p.spin") == 3, 30)
    (open_dir / "go").touch()
    db.wait_for("select count(*) from supervisor.history", 3, 30)


def test_a_computing_job_does_not_split_the_batches_next_to_it_or_after_it(db, service, open_dir):
    service(handlers=f"{HANDLERS},tests.support.pacing_batch_handler", processes=1)
    notes = open_dir / "notes"
    [computing] = enqueue(db, "p.spin", {"until": str(open_dir / "go")})
    wait_until(lambda: running(db, "p.spin") == 1, 30)
    for done in (5, 10, 15):
        enqueue(db, "p.batch", {"notes": str(notes)}, count=5)
        db.wait_for("select count(*) from supervisor.history", done, 30)
    enqueue(db, "p.batch", {"notes": str(notes)}, count=5, after=[computing])
    (open_dir / "go").touch()
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert notes.read_text().split() == ["5"] * 4


async def test_a_busy_worker_leaves_computing_jobs_but_takes_waiting_and_urgent_ones(db, tmp_path, monkeypatch):
    monkeypatch.setattr(rule, "RECENT_S", math.inf)
    until = {"until": str(tmp_path / "go")}

    def started() -> Counter[str]:
        return Counter(run.job.kind for run in one.executor.running.values())

    enqueue(db, "p.spin", until, count=20)
    enqueue(db, "p.wait", until, count=5)
    async with inside.worker(db.conninfo, concurrency=10, prefetch=None) as one:
        try:
            await wait_until_async(lambda: started()["p.wait"] == 5, 30)
            assert started()["p.spin"] <= 3, "one, unless a busy machine has made it look idle for a moment"
            [urgent] = enqueue(db, "p.spin", until, priority=-1)
            one.marks.set_back(Lane("default", -1), mark_at(0))
            one.claim_loop.wake()
            await wait_until_async(lambda: any(job_id == urgent for job_id, _ in one.executor.running), 30)
            await wait_until_async(
                lambda: db.statuses().get("queued", 0) >= 16, 30, "the others are left to other workers"
            )
        finally:
            (tmp_path / "go").touch()
        await wait_until_async(lambda: db.statuses() == {"done": 26}, 30)


async def test_held_jobs_that_are_claimed_for_their_deadline_start(db, tmp_path, monkeypatch):
    monkeypatch.setattr(rule, "RECENT_S", math.inf)
    monkeypatch.setattr("supervisor.service.worker.claiming.read_ahead._EXPIRES_SOON_S", 3600)
    enqueue(db, "p.spin", {"until": str(tmp_path / "go")}, count=4, start_within=600)
    async with inside.worker(db.conninfo, concurrency=10, prefetch=None) as worker:
        try:
            await wait_until_async(lambda: len(worker.executor.running) == 4, 60)
            assert db.value("select max(claims) from supervisor.job") <= 2, "the first claim may have taken too many"
        finally:
            (tmp_path / "go").touch()
        await wait_until_async(lambda: db.statuses() == {"done": 4}, 60)


async def test_jobs_that_started_as_light_hold_others_back_once_they_are_seen_to_compute(db, tmp_path, monkeypatch):
    """How many of a burst start before that depends on the processor time that the worker gets."""
    monkeypatch.setattr(rule, "RECENT_S", math.inf)
    async with inside.worker(db.conninfo, concurrency=10, prefetch=None) as one:
        pacer = one.executor.pacer
        pacer.interpreter.classify("p.spin", 0.001, rule.HEAVY_S, has_ended=True)

        def held():
            pacer.observe()
            return pacer.held_kinds()

        try:
            enqueue(db, "p.spin", {"until": str(tmp_path / "go")})
            one.marks.set_back(Lane("default", 0), mark_at(0))
            one.claim_loop.wake()
            await wait_until_async(lambda: held() == ({"p.spin"}, 0), 60)
            assert "p.spin" not in pacer.interpreter.costs, "its earlier mean is forgotten"
        finally:
            (tmp_path / "go").touch()
        await wait_until_async(lambda: db.statuses() == {"done": 1}, 60)


@pytest.mark.parametrize("limit", [{"max_running": 1}, {"max_per_worker": 1}, {"rate_limit": 200}])
async def test_a_busy_worker_serves_a_limited_queue_without_waiting_for_ticks(db, tmp_path, monkeypatch, limit):
    monkeypatch.setattr(rule, "RECENT_S", math.inf)
    set_queue(db.connect(), "limited", **limit)
    db.execute("update supervisor.queue set counted = true")
    enqueue(db, "p.spin", {"until": str(tmp_path / "go")}, count=20)
    async with inside.worker(db.conninfo, concurrency=10, prefetch=None) as one:
        try:
            await wait_until_async(lambda: one.executor.pacer.held_kinds() is not None, 30)
            for queue in ("limited", "other"):
                enqueue(db, "p.empty", count=20, queue=queue)
                one.marks.set_back(Lane(queue, 0), mark_at(0))
            one.claim_loop.wake()
            await wait_until_async(lambda: db.statuses().get("done") == 40, 60)
        finally:
            (tmp_path / "go").touch()
        await wait_until_async(lambda: db.statuses() == {"done": 60}, 30)


def test_jobs_that_would_wait_for_a_connection_leave_their_slots_to_other_kinds(db, service, open_dir):
    one = service(handlers=HANDLERS, processes=1, concurrency=10)
    until = {"until": str(open_dir / "go")}
    enqueue_all(db, [{"kind": "p.transaction", "payload": until}] * 30 + [{"kind": "p.wait", "payload": until}] * 5)
    wait_until(lambda: running(db, "p.wait") == 5, 20)
    warning = one.wait_event("pool.exhausted", 20)
    assert (warning["kinds"], warning["remedy"]) == (["p.transaction"], "set SUPERVISOR_POOL_SIZE=auto")
    assert running(db, "p.transaction") <= 4
    (open_dir / "go").touch()
    db.wait_for("select count(*) from supervisor.history where attempts = 1", 35, 30)


async def test_the_limit_of_jobs_that_call_a_service_first_does_not_collapse_when_all_of_them_wait(db, tmp_path):
    enqueue(db, "p.call_and_write", {"seconds": 1, "until": str(tmp_path / "go")}, count=20)
    async with inside.worker(db.conninfo, concurrency=20) as one:
        pacer = one.executor.pacer

        def has_fallen() -> bool:
            pacer.observe()
            return pacer.connections.limits.get("p.call_and_write", 20) < len(one.executor.running)

        try:
            await wait_until_async(has_fallen, 30)
            assert pacer.connections.limits["p.call_and_write"] > len(one.executor.running) / 2
        finally:
            (tmp_path / "go").touch()
        await wait_until_async(lambda: db.statuses() == {"done": 20}, 30)


def test_without_pacing_an_exhausted_pool_is_reported_too(db, service, open_dir):
    one = service(handlers=HANDLERS, processes=1, pacing="off")
    enqueue(db, "p.transaction", {"until": str(open_dir / "go")}, count=5)
    assert one.wait_event("pool.exhausted", 60)["kinds"] == ["p.transaction"]
    (open_dir / "go").touch()


def test_with_an_automatic_pool_every_slot_gets_a_connection(db, service, open_dir):
    one = service(handlers=HANDLERS, processes=1, concurrency=6, pool_size="auto")
    enqueue(db, "p.transaction", {"until": str(open_dir / "go")}, count=8)
    in_transactions = "select count(*) from pg_stat_activity where datname = %s and state = 'idle in transaction'"
    db.wait_for(in_transactions, 6, 30, [db.name])
    (open_dir / "go").touch()
    db.wait_for("select count(*) from supervisor.history", 8, 30)
    assert one.events("pool.not_resized") == []


def test_a_job_in_another_thread_does_not_use_up_the_one_slot_of_the_main_thread(db, service, open_dir):
    service(handlers="tests.process.main_pacing_handlers", processes=1, concurrency=5)
    enqueue(db, "p.spin", {"until": str(open_dir / "go")})
    wait_until(lambda: running(db, "p.spin") == 1, 30)
    try:
        enqueue(db, "p.main", {"seconds": 0.06}, count=3)
        db.wait_for("select count(*) from supervisor.history", 3, 60)
    finally:
        (open_dir / "go").touch()
