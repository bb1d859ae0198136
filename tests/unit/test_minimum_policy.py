"""The placer reserves, fills and protects the minimum of a pool."""

import math

import pytest

from supervisor.service.parent.workers.isolation.extra_policy import (
    Activity,
    Budget,
    CallRequirements,
    Decision,
    PoolProcess,
)
from supervisor.service.wire.worker_config import Role

MODEL = PoolProcess("model", Activity.IDLE, 600.0, is_warm=True)
LOADING = PoolProcess("model", Activity.STARTING)
PARSER = PoolProcess("parser", Activity.IDLE, 5.0, is_warm=True)
LONG_RUN = PoolProcess("parser", Activity.BUSY, 600.0)


def budget(*processes, free_bytes=math.inf):
    return Budget(processes, limit=3, free_bytes=free_bytes, starts_left=5, cores=5, minimums={"model": 2})


@pytest.mark.parametrize(
    ("processes", "decision"),
    [
        ([], (Decision.START, 0)),
        ([LONG_RUN], (Decision.AWAIT_PLACE, 0)),
        ([MODEL, MODEL, LONG_RUN], (Decision.AWAIT_PLACE, 0)),
        ([MODEL, MODEL, PARSER], (Decision.EVICT, 2)),
        ([MODEL, MODEL, MODEL], (Decision.EVICT, 2)),
    ],
)
def test_other_kinds_get_only_the_places_beyond_the_minimum(processes, decision):
    assert budget(*processes).assign(CallRequirements("pdf", priority=-100)) == decision


def test_exactly_the_missing_processes_are_started():
    room = budget(MODEL)
    assert [room.fill_minimum(CallRequirements("model")) for _ in range(2)] == [(Decision.START, 0), None]


def test_a_missing_process_takes_the_memory_of_an_idle_one_unless_that_is_kept():
    need = CallRequirements("model", process_bytes=100)
    assert budget(MODEL, PARSER, free_bytes=0).fill_minimum(need) == (Decision.EVICT, 1)
    assert budget(MODEL, free_bytes=0).fill_minimum(need) == (Decision.AWAIT_MEMORY, 0)


def test_a_backlog_adds_no_process_until_one_has_loaded():
    for first, decision in ((LOADING, Decision.AWAIT_PROCESS), (MODEL, Decision.START)):
        room = budget(first, LOADING)
        assert [room.assign(CallRequirements("model"))[0] for _ in range(3)][-1] is decision


def test_a_suspect_gets_the_memory_of_a_kept_process_if_there_is_no_other():
    assert budget(MODEL, MODEL, PARSER).eviction_candidate(Role.ISOLATED) == 2
    assert budget(MODEL, MODEL).eviction_candidate(Role.ISOLATED) == 0


def test_after_a_failed_start_one_process_at_a_time_tries_again():
    room, need = budget(), CallRequirements("model", has_failed=True)
    assert [room.fill_minimum(need)[0] for _ in range(2)] == [Decision.START, Decision.AWAIT_PROCESS]
