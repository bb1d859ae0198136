"""When an extra worker may start, where a quarantined job goes, and how long a quarantine lasts."""

import math
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from supervisor.core.db.queries.isolation import StoredQuarantine
from supervisor.service.parent.workers.isolation import extra_failures
from supervisor.service.parent.workers.isolation.extra_policy import (
    Activity,
    Budget,
    CallRequirements,
    Decision,
    Headroom,
    PoolProcess,
    max_quarantine_workers,
    shortage,
    suspects_allowed,
)
from supervisor.service.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.service.parent.workers.isolation.quarantine import Quarantine
from supervisor.service.parent.workers.processes.fleet_events import FleetEvents
from supervisor.service.wire.worker_config import Role
from supervisor.settings import Settings


@pytest.mark.parametrize(
    ("spare", "first", "further"),
    [
        (Headroom(2, 4, math.inf), None, None),
        (Headroom(1, 4, math.inf), None, "SUPERVISOR_EXTRA_WORKERS"),
        (Headroom(0, 4, math.inf), "SUPERVISOR_EXTRA_WORKERS", "SUPERVISOR_EXTRA_WORKERS"),
        (Headroom(2, 3, math.inf), None, "connections"),
        (Headroom(2, 1, math.inf), "connections", "connections"),
        (Headroom(2, 4, 1.9), None, "memory"),
        (Headroom(2, 4, 0.9), "memory", "memory"),
    ],
)
def test_only_the_first_worker_for_a_purpose_may_take_the_last_place(spare, first, further):
    for is_first, expected in ((True, first), (False, further)):
        found = shortage(spare, is_first=is_first)
        assert found is None if expected is None else expected in found


def test_connections_that_workers_have_open_are_not_spare():
    settings = Settings(processes=1, pool_size=4)
    worker = SimpleNamespace(role=Role.REGULAR, board=SimpleNamespace(connections=1))
    fleet = SimpleNamespace(
        **vars(FleetEvents()), extra_roles=list, live_workers=lambda: [worker], ready=list, starting=0, spawner_pid=None
    )
    room = ExtraRoom(settings, fleet, lambda: 7)
    assert room.shortage(is_first=True) is None

    worker.board.connections = 3 + settings.pool_size

    assert "connections" in room.shortage(is_first=True)


@pytest.mark.parametrize(
    ("has_worked", "regular_starts", "facts", "gives_up"),
    [
        (False, False, {}, True),
        (False, False, {"in_application": False}, False),
        (False, False, {"regular_are_ready": False}, False),
        (True, False, {}, False),
        (True, True, {}, True),
    ],
)
def test_isolation_ends_only_for_a_hook_that_keeps_failing_in_extra_workers_alone(
    monkeypatch, has_worked, regular_starts, facts, gives_up
):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(extra_failures, "time", clock)
    failures, seen = extra_failures.ExtraFailures(), []
    if has_worked:
        failures.started(regular_are_ready=True)

    for _ in range(6):
        clock.now += 30
        failures.failed("no", **{"in_application": True, "regular_are_ready": True, **facts})
        seen.append(failures.is_isolation_suspended)
        if regular_starts:
            failures.note_regular_worker_started()

    assert seen == [False] * 5 + [gives_up]


@pytest.mark.parametrize(
    ("loads", "may_start", "processes", "chosen"),
    [
        ([], True, 1, 0),
        ([], False, 1, None),
        ([1, 0], True, 4, 1),
        ([1], True, 1, 1),
        ([2, 1], True, 1, 1),
        ([2, 1], True, 4, 2),
        ([1, 2], False, 4, 0),
        ([3, 3], False, 4, None),
    ],
)
def test_a_quarantined_kind_spreads_before_it_shares(loads, may_start, processes, chosen):
    host = PoolProcess("feed", Activity.IDLE, role=Role.QUARANTINE, takes=3, entries=100)
    hosts = tuple(host._replace(activity=Activity.BUSY, kinds=("feed",) * load) if load else host for load in loads)
    budget = Budget(hosts, 0, math.inf, starts_left=1, headroom=Headroom(5 if may_start else 0, 100, math.inf))

    decision, index = budget.assign(
        CallRequirements("feed", role=Role.QUARANTINE, max_processes=max_quarantine_workers(processes))
    )

    assert {Decision.RUN: index, Decision.START: len(loads)}.get(decision) == chosen


@pytest.mark.parametrize(("in_turn", "victim"), [([], 0), ([0], 1), ([0, 1], None)])
def test_a_quarantine_worker_is_not_evicted_during_its_turn(in_turn, victim):
    states = [(Activity.IDLE, 0.0), (Activity.BUSY, 0.0), (Activity.BUSY, 60.0)]
    processes = tuple(PoolProcess(f"kind{n}", *state, Role.QUARANTINE) for n, state in enumerate(states))
    assert Budget(processes, 0, math.inf, starts_left=1).eviction_candidate(Role.QUARANTINE, in_turn) == victim


def test_suspects_leave_a_slot_free_unless_it_is_the_only_one():
    assert [suspects_allowed(slots) for slots in (1, 2, 10)] == [1, 1, 9]


def test_a_kind_is_released_after_its_period_and_a_run():
    quarantine = Quarantine(600)
    quarantine.note_kill("feed", "timeout", now=0)
    quarantine.note_run_ended("feed")
    quarantine.note_kill("feed", "crash", now=100)

    quarantine.release_recovered_kinds(10_000, observed=True)
    assert quarantine.causes == {"feed": "crash"}, "no run has ended since the last kill"
    quarantine.note_run_ended("feed")
    quarantine.release_recovered_kinds(699, observed=True)
    assert quarantine.causes
    quarantine.release_recovered_kinds(700, observed=True)
    assert not quarantine.causes


def test_the_period_doubles_for_a_kind_that_returns_within_a_day():
    quarantine = Quarantine(600)
    for now, period_s in ((0, 600), (1000, 1200), (3000, 2400), (200_000, 600)):
        quarantine.note_kill("feed", "timeout", now)
        quarantine.release_recovered_kinds(now + period_s - 1, observed=False)
        assert quarantine.causes
        quarantine.release_recovered_kinds(now + period_s, observed=False)
        assert not quarantine.causes


def stored(*, left_s, has_run=False, kill=1):
    return StoredQuarantine("feed", "crash", 600, datetime.fromtimestamp(kill, UTC), left_s, has_run)


def test_a_run_in_any_supervisor_ends_a_shared_quarantine_unless_a_kill_has_followed_it():
    quarantine = Quarantine(600)
    quarantine.merge_row(stored(left_s=100), now=0)
    quarantine.note_run_ended("feed")
    assert quarantine.merge_row(stored(left_s=90), now=10), "the run has to be stored"

    assert not quarantine.merge_row(stored(left_s=600, kill=2), now=20)
    quarantine.release_recovered_kinds(700, observed=True)
    assert quarantine.causes
    quarantine.merge_row(stored(left_s=-80, kill=2, has_run=True), now=700)
    quarantine.release_recovered_kinds(700, observed=True)
    assert not quarantine.causes


def test_an_expired_quarantine_is_not_adopted_but_doubles_the_next_period():
    quarantine = Quarantine(600)
    quarantine.merge_row(stored(left_s=-1), now=0)
    assert not quarantine.causes

    quarantine.note_kill("feed", "timeout", now=0)
    quarantine.merge_row(stored(left_s=-1), now=0)  # read before the kill was written

    assert quarantine.terms["feed"].until == 1200


def test_an_acquitted_kind_is_released_and_its_next_period_does_not_double():
    quarantine = Quarantine(600)
    quarantine.note_kill("feed", "crash", now=0, blamed=[7])
    assert quarantine.awaits_blamed_jobs(599)
    assert not quarantine.awaits_blamed_jobs(600)
    quarantine.terms["feed"].is_stored = True

    quarantine.merge_row(stored(left_s=0, has_run=True)._replace(is_acquitted=True), now=5)
    quarantine.release_recovered_kinds(5, observed=True)
    assert not quarantine.causes

    quarantine.note_kill("feed", "crash", now=1000, blamed=[8])
    assert quarantine.terms["feed"].until == 1600
    quarantine.note_kill("feed", "crash", now=1001, blamed=[8])
    assert not quarantine.awaits_blamed_jobs(1001)
