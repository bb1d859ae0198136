"""Claims begin small, and grow only while their jobs may be light, so that other workers get their share of a burst."""

import math
import time
from unittest.mock import Mock

import pytest

from supervisor.service.worker.pacing import rule
from supervisor.service.worker.pacing.pacer import Pacer
from supervisor.service.worker.state.hand_overs import HandOvers
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import WorkerJobs

SLOTS = 20


@pytest.fixture
def jobs():
    return WorkerJobs(SLOTS, HandOvers())


@pytest.fixture
def pacer(jobs):
    """A pacer that knows the kind "resize" as light."""
    pacer = Pacer(jobs, is_on=True, exempt=frozenset(), claims_in_full=False, pools=None, on_observed=lambda: None)
    pacer.interpreter.classify("resize", 0.002, rule.HEAVY_S, has_ended=True)
    return pacer


def started_run(job_id):
    run = Run(Mock(id=job_id, token=1, kind="resize", priority=0), 0)
    run.started = time.monotonic()
    return run


@pytest.mark.parametrize(("gap_s", "first_claim"), [(0.0, 1), (math.inf, 2)], ids=["after a pause", "in a stream"])
def test_the_first_claim_after_a_wake_is_small(pacer, monkeypatch, gap_s, first_claim):
    monkeypatch.setattr(rule, "BURST_GAP_S", gap_s)
    pacer.claimed(SLOTS, took_all=True)
    runs = [started_run(job_id) for job_id in range(SLOTS)]
    for run in runs:
        run.ended = run.started
    pacer.ended(runs)
    assert pacer.allowance(SLOTS).jobs >= SLOTS
    pacer.woken()
    assert pacer.allowance(SLOTS).jobs == first_claim


@pytest.mark.parametrize(("used_s", "next_claim"), [(0.002, 2), (0.02, 0)])
def test_a_claim_grows_only_after_the_jobs_of_the_earlier_ones_were_measured(jobs, pacer, used_s, next_claim):
    pacer.claimed(1, took_all=False)
    run = jobs.running[1, 1] = started_run(1)
    run.interpreter_time_s = used_s
    pacer.meter = Mock(measured_at=0.0, total_cpu_s=used_s, measure=lambda *_: {run: used_s})
    pacer.claimed(1, took_all=False)
    assert pacer.allowance(SLOTS - 2).jobs == next_claim
