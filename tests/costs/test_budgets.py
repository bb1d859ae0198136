"""No kind of job costs its worker more than its budget. To find a new cost, see bench/costs.py."""

import itertools
from contextlib import ExitStack
from functools import lru_cache

import pytest

from bench.tools.counting import BACKLOGS, Cost, counting, framework_of
from bench.tools.server import BenchServer
from tests.costs.budgets import ALONE, FURTHER_TRIP, IN_BACKLOG, MOST_TRIPS
from tests.support import servers


@pytest.fixture(scope="module")
def workers():
    """Returns the worker for a kind of job. Only one runs at a time, because the kinds are sorted by framework."""
    with BenchServer(servers.place()) as server, ExitStack() as running:
        databases = (server.create(f"costs_{number}") for number in itertools.count())

        @lru_cache(maxsize=1)
        def worker_with(framework):
            running.close()
            return running.enter_context(counting(next(databases), server.port, framework))

        yield lambda kind: worker_with(framework_of(kind))


@pytest.fixture(scope="module", params=BACKLOGS)
def kind(request):
    return request.param


@pytest.fixture
def worker(workers, kind):
    return workers(kind)


def assert_within(cost, budget):
    assert min(cost) > 0, "something was not counted"
    assert {name: count for name, count in cost._asdict().items() if count > getattr(budget, name)} == {}, budget


def test_a_job_in_a_backlog(worker, kind):
    cost, budget = worker.in_backlog(kind), IN_BACKLOG[kind]
    further = max(0, cost.trips - budget.trips)
    calls, statements, _ = (usual + further * each for usual, each in zip(budget, FURTHER_TRIP, strict=True))
    assert_within(cost, Cost(calls, statements, MOST_TRIPS[kind]))


def test_a_job_on_an_idle_worker(worker, kind):
    assert_within(worker.alone(kind), ALONE[kind])
