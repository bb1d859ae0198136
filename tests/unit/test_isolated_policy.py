"""Which process an isolated run gets, and how many such jobs a worker claims."""

import math
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from supervisor.db.queries.isolation import LaneKinds
from supervisor.parent.workers.isolation.isolated_policy import Activity, Budget, Decision, PoolProcess, RunNeed
from supervisor.parent.workers.isolation.offers import divide
from supervisor.wire.hand_over_messages import Offer
from supervisor.worker.isolation import offered_room
from supervisor.worker.isolation.offered_room import OfferedRoom

PDF = RunNeed("pdf", run_bytes=300, process_bytes=50)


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
    assert Budget(tuple(processes), limit=2, free_bytes=free, starts=1).assign(PDF)[0] is decision


def test_the_size_of_one_process_is_awaited_before_a_second_loads_a_model():
    budget = Budget((), limit=5, free_bytes=10_000, starts=5)
    assert [budget.assign(PDF._replace(is_measured=False))[0] for _ in range(2)] == [
        Decision.START,
        Decision.AWAIT_PROCESS,
    ]


def test_no_line_of_runs_exceeds_a_limit_or_waits_for_nothing():
    for seed in range(3000):
        rng = random.Random(seed)
        needs = [
            RunNeed(pool, rng.randrange(400), rng.randint(1, 200), True, rng.choice([None, 1, 2])) for pool in "abc"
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
        assert len(taken) == len({index for index in taken if had[index].use is Activity.IDLE}), seed
        used = sum(need.run_bytes for need in running) + sum(need.process_bytes for need in started)
        assert used <= free or len(running) == len(had) + len(started) == 1, seed
        if all(one.use is Activity.IDLE for one in had):
            assert decisions[0][1] in (Decision.RUN, Decision.START, Decision.EVICT), seed


def test_room_is_offered_once_and_stays_with_a_worker_that_may_be_using_it():
    assert [divide(1, [0, 0]), divide(1, [0, 1]), divide(1, [1, 1]), divide(5, [0, 1])] == [
        [1, 0],
        [0, 1],
        [1, 0],
        [3, 2],
    ]


def offered(**room):
    """The kinds a and b are isolated, b in batches of three. Other kinds with room are quarantined."""
    found = OfferedRoom({"a": SimpleNamespace(isolated=True, batch=None), "b": SimpleNamespace(isolated=True, batch=3)})
    found.learn(Offer(room=room))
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
    assert offered(a=2, b=2, q=1).limits([LaneKinds([*limited], True), LaneKinds([*free])], 10) == limits


def test_a_hand_over_uses_room_until_an_offer_accounts_for_it():
    room = offered(a=1, b=1, q=1)
    room.handed_over("a")
    room.learn(Offer(room={"a": 1, "b": 1, "q": 1}, seen=0))
    assert room.full_kinds([]) == {"a", "b"}

    room.learn(Offer(room={"a": 1, "b": 1, "q": 0}, seen=1))

    assert room.full_kinds([]) == {"q"}


def test_a_claim_fits_whatever_jobs_arrive_after_the_read():
    for seed in range(2000):
        rng = random.Random(seed)
        calls = {kind: rng.randrange(4) for kind in "aq"}
        room = offered(**calls)
        skipped = room.full_kinds([])
        jobs = [kind for kind in rng.choices("aq..", k=20) if kind not in skipped]

        limit = room.limits([LaneKinds(jobs[: rng.randrange(11)])], 10)[0] if room.may_exceed(10) else 10

        assert limit > 0, seed
        assert all(jobs[:limit].count(kind) <= most for kind, most in calls.items()), seed


def test_an_isolated_kind_without_jobs_costs_a_busy_worker_few_reads(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(offered_room, "time", clock)
    room, reads = offered(a=1), 0

    for millisecond in range(3000):
        clock.now = millisecond / 1000
        if room.may_exceed(10):
            reads += 1
            assert room.limits([LaneKinds(["other"] * 10)], 10) == (10, 10)

    assert reads == 60
