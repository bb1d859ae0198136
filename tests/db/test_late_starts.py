"""Jobs that were started together with one that unexpectedly computes are released before their handlers are called."""

import math
import threading
import time

import pytest

from supervisor.model.claims import ClaimedJob
from supervisor.runtime.platform import threads
from supervisor.worker import late_starts, pacing
from supervisor.worker.claiming import claim_size
from supervisor.worker.late_starts import TURNED_BACK, LateStarts
from supervisor.worker.pacer import Pacer
from supervisor.worker.run import Run
from tests.support import inside
from tests.support.jobs import enqueue
from tests.support.pacing_handlers import burn
from tests.support.waiting import wait_until_async


@pytest.mark.parametrize("max_jobs", [None, 100])
async def test_each_of_them_runs_once_later_without_using_an_attempt(db, tmp_path, monkeypatch, max_jobs):
    monkeypatch.setattr(claim_size, "_SHORT_S", math.inf)
    monkeypatch.setattr(pacing, "COMPUTING_S", math.inf)
    async with inside.worker(db.conninfo, paces=True, concurrency=5, max_jobs=max_jobs) as one:
        enqueue(db, "p.async", count=20)
        await wait_until_async(lambda: one.claim_loop.wake() or db.statuses() == {"done": 20}, 30)
        jobs = enqueue(db, "p.async", {"seconds": 0.05, "notes": str(tmp_path / "notes")}, count=5)
        await wait_until_async(lambda: one.claim_loop.wake() or db.statuses() == {"done": 25}, 30)
    claims = [row[0] for row in db.rows("select claims from supervisor.jobs where id = any(%s) order by id", [jobs])]
    assert (claims[0], min(claims[1:]) > 1) == (1, True)
    assert db.value("select max(attempts) from supervisor.jobs") == 1
    assert len((tmp_path / "notes").read_text().split()) == 5
    assert max_jobs is None or one.limits.starts_left == max_jobs - 25


def run_of(job_id: int, priority: int = 0) -> Run:
    return Run(ClaimedJob(job_id, 1, "k", "default", priority, "{}", "{}", 1, 5, 0, False, None, 0.0, 0.0, ""), job_id)


@pytest.mark.skipif(not threads.has_clocks(), reason="needs a clock for each thread")
def test_a_late_thread_is_turned_back_only_if_another_has_computed():
    first, late, urgent = run_of(1), run_of(2), run_of(3, priority=-1)
    ended = []
    starts = LateStarts({run.key: run for run in (first, late, urgent)}, lambda *end: ended.append(end))
    starts.in_stream = True
    first.thread_s, first.thread = time.thread_time(), threading.get_native_id()
    time.sleep(0.01)
    assert not starts.turn_back(late, on_loop=False)
    burn(0.005, None)
    assert not starts.turn_back(urgent, on_loop=False)
    assert starts.turn_back(late, on_loop=False)
    assert ended == [(late, TURNED_BACK)]


@pytest.mark.skipif(not threads.has_clocks(), reason="needs a clock for each thread")
async def test_a_burst_that_computes_is_also_turned_back_after_jobs_that_have_waited(db, tmp_path, monkeypatch):
    monkeypatch.setattr(claim_size, "_SHORT_S", 0.0)
    monkeypatch.setattr(pacing.Pace, "claim_size", lambda *_: pacing.ANY_NUMBER)
    monkeypatch.setattr(Pacer, "surplus", lambda *_: [])  # so only turning back releases a job
    async with inside.worker(db.conninfo, paces=True, concurrency=30) as one:
        enqueue(db, "p.sync", count=100)
        await wait_until_async(lambda: one.claim_loop.wake() or db.statuses() == {"done": 100}, 30)
        enqueue(db, "p.sync", {"seconds": 0.06, "notes": str(tmp_path / "notes")}, count=30)
        await wait_until_async(lambda: one.claim_loop.wake() or db.statuses() == {"done": 130}, 90)
    assert db.value("select count(*) from supervisor.jobs where id > 100 and claims > 1") >= 5
    assert len((tmp_path / "notes").read_text().split()) == 30


@pytest.mark.skipif(not threads.has_clocks(), reason="needs a clock for each thread")
def test_soon_after_an_alarm_only_a_job_that_has_computed_for_long_turns_others_back(monkeypatch):
    monkeypatch.setattr(pacing, "COMPUTING_S", 0.2)
    monkeypatch.setattr(late_starts, "_EVERY_S", 600.0)
    first, late, later = run_of(1), run_of(2), run_of(3)
    starts = LateStarts({run.key: run for run in (first, late, later)}, lambda *_: None)
    starts.in_stream = True
    first.thread_s, first.thread = time.thread_time(), threading.get_native_id()
    burn(0.005, None)
    late.started = time.monotonic()
    assert starts.turn_back(late, on_loop=False)
    later.started = time.monotonic() + 0.5
    assert not starts.turn_back(later, on_loop=False)
    burn(0.2, None)
    assert starts.turn_back(later, on_loop=False)
