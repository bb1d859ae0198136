"""Pacing keeps the pool busy, and still leaves the slots that a kind cannot use to other kinds."""

from statistics import fmean

import pytest

from supervisor.service.worker.pacing.connections import ConnectionRule
from tests.support.sizes import FULL
from tests.unit.pool_simulation import Simulation, Workload, draw

CHOSEN = [
    Workload(10, 2, 2, 1, 0),
    Workload(60, 2, 2, 0.1, 0),
    Workload(500, 2, 2, 0.013, 0),
    Workload(1000, 2, 2, 0.01, 1),
]
DRAWN = [draw(seed) for seed in range(200 if FULL else 20)]


@pytest.mark.parametrize("workload", CHOSEN + DRAWN)
def test_jobs_that_wait_around_a_transaction_take_no_longer_with_pacing(workload):
    jobs = max(200, 5 * workload.slots)

    paced, unpaced = Simulation(workload, jobs, ConnectionRule()), Simulation(workload, jobs, None)

    assert paced.seconds <= 1.05 * unpaced.seconds, workload


@pytest.mark.parametrize(("before_s", "after_s"), [(0, 0), (0.3, 0), (2, 0), (0, 2), (1, 1)])
def test_in_a_long_backlog_a_kind_keeps_the_pool_busy_with_few_of_the_slots(before_s, after_s):
    workload = Workload(300, 2, before_s, 0.1, after_s)

    paced = Simulation(workload, 3000, ConnectionRule())

    reserve = workload.connections * before_s / workload.transaction_s  # the jobs of one lead time
    assert fmean(paced.running_at_ends[1000:]) <= 2 * workload.useful_slots + reserve
    assert paced.seconds <= 1.05 * Simulation(workload, 3000, None).seconds
