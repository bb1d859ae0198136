"""Which process an isolated run gets, and how many such jobs a worker claims."""

import math
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from supervisor.core.model.claims import DueJobs
from supervisor.service.parent.workers.isolation.extra_policy import (
    Activity,
    Budget,
    CallRequirements,
    Decision,
    LazyHookState,
    PoolProcess,
)
from supervisor.service.parent.workers.isolation.offers import divide, level
from supervisor.service.wire.hand_over_messages import Offer
from supervisor.service.wire.worker_config import Role
from supervisor.service.worker.state import offered_room
from supervisor.service.worker.state.offered_room import OfferedRoom

PDF = CallRequirements("pdf", run_bytes=300, process_bytes=50)


@pytest.mark.parametrize(
    ("processes", "free", "decision"),
    [
        ([], -1, Decision.START),
        ([PoolProcess("pdf", Activity.IDLE)], -1, Decision.RUN),
        ([PoolProcess("pdf", Activity.BUSY)], 350, Decision.START),
        ([PoolProcess("pdf", Activity.BUSY)], 349, Decision.AWAIT_MEMORY),
        ([PoolProcess("pdf", Activity.BUSY), PoolProcess("pdf", Activity.IDLE)], 299, Decision.AWAIT_MEMORY),
        ([PoolProcess("pdf", Activity.BUSY)] * 2, math.inf, Decision.AWAIT_PLACE),
        ([PoolProcess("model", Activity.IDLE)], 349, Decision.EVICT),
        (
            [PoolProcess("pdf", Activity.BUSY), PoolProcess("model", Activity.IDLE, 0.01)],
            math.inf,
            Decision.AWAIT_PLACE,
        ),
        ([PoolProcess("pdf", Activity.BUSY), PoolProcess("model", Activity.IDLE, 5.0)], math.inf, Decision.EVICT),
    ],
)
def test_one_run_may_always_start_and_further_ones_need_a_place_and_memory(processes, free, decision):
    assert Budget(tuple(processes), limit=2, free_bytes=free, starts_left=1).assign(PDF)[0] is decision


def test_the_size_of_one_process_is_awaited_before_a_second_loads_a_model():
    budget = Budget((), limit=5, free_bytes=10_000, starts_left=5)
    assert [budget.assign(PDF._replace(is_measured=False))[0] for _ in range(2)] == [
        Decision.START,
        Decision.AWAIT_PROCESS,
    ]


def test_no_line_of_runs_exceeds_a_limit_or_waits_for_nothing():
    for seed in range(3000):
        rng = random.Random(seed)
        needs = [
            CallRequirements(pool, rng.randrange(400), rng.randint(1, 200), True, rng.choice([None, 1, 2]))
            for pool in "abc"
        ]
        limit, free, cores = rng.randint(1, 6), rng.randrange(1000), rng.randint(1, 3)
        had = tuple(
            PoolProcess(rng.choice("abc"), rng.choice([*Activity]), rng.uniform(0, 2))
            for _ in range(rng.randint(0, limit))
        )
        budget = Budget(had, limit, free, cores)

        decisions = [(need, *budget.assign(need)) for need in rng.choices(needs, k=6)]

        started = [need for need, decision, _ in decisions if decision is Decision.START]
        running = started + [need for need, decision, _ in decisions if decision is Decision.RUN]
        taken = [index for _, decision, index in decisions if decision in (Decision.RUN, Decision.EVICT)]
        sizes = Counter(one.pool for one in (*had, *started))
        assert len(started) <= min(cores, limit - len(had)), seed
        assert all(sizes[need.pool] <= (need.max_processes or limit) for need in started), seed
        assert len(taken) == len({index for index in taken if had[index].activity is Activity.IDLE}), seed
        used = sum(need.run_bytes for need in running) + sum(need.process_bytes for need in started)
        assert used <= free or len(running) == len(had) + len(started) == 1, seed
        if all(one.activity is Activity.IDLE for one in had):
            assert decisions[0][1] in (Decision.RUN, Decision.START, Decision.EVICT), seed


MODEL = PoolProcess("model", Activity.IDLE, 60.0, is_warm=True)
PARSER = PoolProcess("parser", Activity.BUSY, 1.0, is_warm=True)
IDLE_PARSER = PARSER._replace(activity=Activity.IDLE, for_s=0.0)


@pytest.mark.parametrize(
    ("others", "need", "decision"),
    [
        ([PARSER, PARSER], CallRequirements("parser", priority=-5), (Decision.AWAIT_PLACE, 0)),
        ([PARSER, IDLE_PARSER], CallRequirements("pdf"), (Decision.EVICT, 2)),
        ([PARSER, PARSER], CallRequirements("pdf"), (Decision.AWAIT_PLACE, 0)),
        ([PARSER._replace(for_s=60.0)] * 2, CallRequirements("pdf"), (Decision.EVICT, 0)),
        ([PARSER], CallRequirements("pdf"), (Decision.EVICT, 0)),
        ([PoolProcess("", Activity.IDLE)], CallRequirements("pdf"), (Decision.EVICT, 1)),
    ],
)
def test_a_last_warm_process_goes_only_to_a_handler_that_would_get_no_other(others, need, decision):
    assert Budget((MODEL, *others), 1 + len(others), math.inf, starts_left=1).assign(need) == decision


@pytest.mark.parametrize(
    ("priority", "own", "parsers", "evicts"), [(-1, 5, 2, True), (0, 5, 2, False), (0, 1, 6, True), (1, 1, 6, False)]
)
def test_further_processes_go_to_the_most_urgent_jobs(priority, own, parsers, evicts):
    processes = (IDLE_PARSER, *[PARSER] * (parsers - 1), *[PoolProcess("pdf", Activity.BUSY)] * own)
    decision, _ = Budget(processes, 7, math.inf, starts_left=1).assign(CallRequirements("pdf", priority=priority))
    assert (decision is Decision.EVICT) == evicts


@pytest.mark.parametrize(
    ("processes", "victim"),
    [
        ([MODEL], 0),
        ([MODEL, PARSER, IDLE_PARSER], 2),
        ([MODEL, PARSER, PARSER], 1),
        ([MODEL, PARSER, PARSER._replace(is_closed=True)], None),
        ([MODEL, PARSER._replace(for_s=60.0), PARSER._replace(for_s=60.0, is_closed=True)], 0),
    ],
)
def test_an_isolated_process_gives_up_its_memory_for_an_automatic_worker(processes, victim):
    assert Budget(tuple(processes), 5, 0, starts_left=1).eviction_candidate(Role.ISOLATED) == victim


@pytest.mark.parametrize(
    ("loading", "need", "decision"),
    [
        (LazyHookState.SLOW_COMPUTING, CallRequirements("pdf"), Decision.START),
        (LazyHookState.SLOW_WAITING, CallRequirements("ocr", loads=True), Decision.START),
        (LazyHookState.SLOW_COMPUTING, CallRequirements("ocr", loads=True), Decision.AWAIT_HOOK),
        (LazyHookState.SLOW_WAITING, CallRequirements("model", loads=True), Decision.AWAIT_HOOK),
    ],
)
def test_a_slow_lazy_hook_delays_only_its_own_handler_and_hooks_that_need_its_core(loading, need, decision):
    loader = PoolProcess("model", Activity.STARTING, loading=loading)
    assert (
        Budget((loader,), 5, math.inf, starts_left=1, cores=1, assigned_indexes=frozenset({0})).assign(need)[0]
        is decision
    )


@pytest.mark.parametrize(
    ("processes", "need", "calls", "coming"),
    [
        ([], CallRequirements("parser"), 1, 3),
        ([PoolProcess("parser", Activity.STARTING)], CallRequirements("parser"), 0, 4),
        ([PARSER, IDLE_PARSER], CallRequirements("parser", max_processes=3), 1, 1),
        ([PARSER], CallRequirements("parser", max_processes=1), 0, 0),
        ([PoolProcess("parser", Activity.EXITING)], CallRequirements("parser", max_processes=1), 0, 1),
        (
            [PoolProcess("parser", Activity.STARTING, loading=LazyHookState.SLOW_WAITING)],
            CallRequirements("parser"),
            0,
            0,
        ),
        ([], CallRequirements("parser", is_paused=True), 0, 0),
        ([PARSER], CallRequirements("parser", 400, 50), 1, 1),
    ],
)
def test_slots_are_kept_only_for_processes_that_can_come_soon(processes, need, calls, coming):
    assert Budget(tuple(processes), 4, 1000, starts_left=1).offer(need, slots=10)[:2] == (calls, coming)


def test_slots_are_kept_in_the_workers_that_have_them():
    assert [level(5, [0, 0]), level(5, [0, 9]), level(6, [0, 2, 10]), level(3, [])] == [[3, 2], [5, 0], [4, 2, 0], []]


def test_room_is_offered_once_and_stays_with_a_worker_that_may_be_using_it():
    assert [divide(1, [0, 0]), divide(1, [0, 1]), divide(1, [1, 1]), divide(5, [0, 1])] == [
        [1, 0],
        [0, 1],
        [1, 0],
        [3, 2],
    ]


def offered(**room):
    """The kinds a and b are isolated, b in batches of three. Other kinds with room are quarantined."""
    sizes = {"a": None, "b": 3}
    found = OfferedRoom({kind: SimpleNamespace(isolated=True, batch=sizes[kind], batch_by=None) for kind in sizes})
    found.update_offer(Offer(room=room))
    return found


@pytest.mark.parametrize(
    ("limited", "free", "limits"),
    [
        ("", "..........", (10, 10)),
        ("", ".a.a.a", (5, 5)),
        ("", "bbbbbbbb", (6, 6)),
        ("", "abbbb", (4, 4)),
        ("", "aaq.q", (4, 4)),
        ("aaaa", "..........", (10, 2)),
        ("aa", "aa", (2, 2)),
        ("", "", (1, 1)),
        ("", "...", (4, 4)),
        ("...", "", (4, 4)),
        ("", "a.a", (3, 3)),
    ],
)
def test_a_claim_ends_before_the_first_job_without_room(limited, free, limits):
    assert offered(a=2, b=2, q=1).left([]).limits([DueJobs([*limited], True), DueJobs([*free])], 10) == limits


def test_a_hand_over_uses_room_until_an_offer_accounts_for_it():
    room = offered(a=1, b=1, q=1)
    room.handed_over("a")
    room.update_offer(Offer(room={"a": 1, "b": 1, "q": 1}, seen=0))
    assert room.left([]).full_kinds == {"a", "b"}

    room.update_offer(Offer(room={"a": 1, "b": 1, "q": 0}, seen=1))

    assert room.left([]).full_kinds == {"q"}


def test_a_claim_fits_whatever_jobs_arrive_after_the_read():
    for seed in range(2000):
        rng = random.Random(seed)
        calls = {kind: rng.randrange(4) for kind in "aq"}
        room = offered(**calls)
        skipped = room.left([]).full_kinds
        jobs = [kind for kind in rng.choices("aq..", k=20) if kind not in skipped]

        limit = (
            room.left([]).limits([DueJobs(jobs[: rng.randrange(11)])], 10)[0]
            if room.may_exceed(room.left([]), 10)
            else 10
        )

        assert limit > 0, seed
        assert all(jobs[:limit].count(kind) <= most for kind, most in calls.items()), seed


def test_an_isolated_kind_without_jobs_costs_a_busy_worker_few_reads(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(offered_room, "time", clock)
    room, reads = offered(a=1), 0

    for millisecond in range(3000):
        clock.now = millisecond / 1000
        if room.may_exceed(room.left([]), 10):
            reads += 1
            room.note_read(found := [DueJobs(["other"] * 10)])
            assert room.left([]).limits(found, 10) == (10, 10)

    assert reads == 60
