"""No kind of job costs its worker more than its budget. To find a new cost, see bench/costs.py."""

import pytest

from bench.tools.counting import BACKLOGS, Cost, counting
from bench.tools.server import BenchServer
from tests.costs.budgets import ALONE, FURTHER_TRIP, IN_BACKLOG, MOST_TRIPS
from tests.support import servers


@pytest.fixture(scope="module")
def worker():
    with BenchServer(servers.place()) as server, counting(server.create("costs"), server.port) as counted:
        yield counted


def assert_within(cost, budget):
    assert min(cost) > 0, "something was not counted"
    assert {name: count for name, count in cost._asdict().items() if count > getattr(budget, name)} == {}, budget


@pytest.mark.parametrize("kind", BACKLOGS)
def test_a_job_in_a_backlog(worker, kind):
    cost, budget = worker.in_backlog(kind), IN_BACKLOG[kind]
    further = max(0, cost.trips - budget.trips)
    calls, statements, _ = (usual + further * each for usual, each in zip(budget, FURTHER_TRIP, strict=True))
    assert_within(cost, Cost(calls, statements, MOST_TRIPS[kind]))


@pytest.mark.parametrize("kind", BACKLOGS)
def test_a_job_on_an_idle_worker(worker, kind):
    assert_within(worker.alone(kind), ALONE[kind])
