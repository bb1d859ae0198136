"""The rules of pacing, alone and on generated workloads in a simulated interpreter."""

import math
import random
from collections import Counter, deque
from dataclasses import dataclass

import pytest

from supervisor.service.worker.pacing.connections import ConnectionRule
from supervisor.service.worker.pacing.rule import PacingRule, RecentJob, heavy_threshold_s

STEP_S = 0.002
STEPS_PER_PERIOD = 5


@dataclass
class Simulated:
    kind: str
    phases: deque  # pairs of whether it computes, and the seconds that are left
    started: float = 0.0
    ended: float = 0.0
    used_s: float = 0.0


def job(kind, computes_s, waits_s=0.0, *, waits_first=False, times=1):
    phases = [(True, computes_s / times), (False, waits_s / times)][:: -1 if waits_first else 1] * times
    return Simulated(kind, deque([computes, seconds] for computes, seconds in phases if seconds))


def simulate(jobs, slots, *, paced=True, misreads_every=math.inf):
    """Run *jobs* in order. Return the longest times for which one was held: in all, and with an idle interpreter."""
    rule, queue, running = PacingRule(), deque(jobs), {}
    held_s = idle_s = most_held_s = most_idle_s = step = 0
    while queue or running:
        now = (step := step + 1) * STEP_S
        while queue and len(running) < slots and (not paced or rule.admits(queue[0].kind, 0)):
            one = running[len(queue), 1] = queue.popleft()
            one.started, held_s, idle_s = now, 0, 0
            if one.kind not in rule.light:
                rule.started((len(queue), 1), RecentJob(one.kind, 0, now))
        computing = {key for key, one in running.items() if one.phases[0][0]}
        is_held = bool(queue) and len(running) < slots
        held_s, idle_s = is_held * (held_s + STEP_S), (is_held and not computing) * (idle_s + STEP_S)
        most_held_s, most_idle_s = max(most_held_s, held_s), max(most_idle_s, idle_s)
        if step % STEPS_PER_PERIOD == 0:
            is_misread = step // STEPS_PER_PERIOD % misreads_every == 0
            rule.observed(now, is_busy=not is_misread and not computing.isdisjoint(rule.recent_jobs or running))
        for key, one in list(running.items()):
            progress_s = STEP_S / len(computing) if key in computing else STEP_S
            one.used_s += progress_s * (key in computing)
            one.phases[0][1] -= progress_s
            if one.phases[0][1] <= 1e-9:
                one.phases.popleft()
            if not one.phases:
                one.ended = now
                del running[key]
                rule.classify(one.kind, one.used_s, heavy_threshold_s(slots, math.inf), has_ended=True)
                if one.kind in rule.heavy:
                    rule.ended(key, one.started)
    return most_held_s, most_idle_s


def drawn(seed):
    rng = random.Random(seed)
    slots = rng.choice([2, 5, 10, 20])
    kinds = [
        (f"k{n}", 10 ** rng.uniform(-1.3, 0.2), rng.random() ** 2, rng.random() < 0.5, rng.choice([1, 1, 3, 10]))
        for n in range(rng.randint(1, 3))
    ]
    jobs = []
    for kind, mean_s, share, waits_first, times in rng.choices(kinds, k=10 * slots):
        length_s = mean_s * rng.uniform(0.5, 1.5)
        jobs.append(job(kind, share * length_s, (1 - share) * length_s, waits_first=waits_first, times=times))
    return jobs, slots


@pytest.mark.parametrize("seed", range(30))
def test_a_job_is_held_only_while_the_interpreter_is_busy_and_for_a_second_at_most(seed):
    (paced, slots), (unpaced, _) = drawn(seed), drawn(seed)
    most_held_s, most_idle_s = simulate(paced, slots)
    simulate(unpaced, slots, paced=False)
    assert most_held_s <= 1.02
    assert most_idle_s <= 0.02
    assert max(one.ended for one in paced) <= 1.1 * max(one.ended for one in unpaced)


def test_jobs_that_only_compute_run_one_at_a_time():
    simulate(jobs := [job("render", 0.2) for _ in range(20)], 10)
    assert max(one.ended - one.started for one in jobs) <= 0.2


def test_computing_jobs_run_serially_again_after_waiting_jobs_of_the_same_kind():
    simulate(jobs := [job("render", 0.06, 1.0) for _ in range(20)] + [job("render", 0.06) for _ in range(60)], 10)
    assert max(one.ended - one.started for one in jobs[-10:]) <= 0.06


def test_a_crowd_thins_out_although_some_observations_miss_that_the_interpreter_is_busy():
    rng = random.Random(1)
    large = [job("resize", rng.uniform(0.1, 0.2)) for _ in range(160)]
    simulate([job("resize", 0.002) for _ in range(60)] + large, 20, misreads_every=150)
    at_once = [sum(other.started <= image.started < other.ended for other in large) for image in large]
    assert max(at_once[:20]) == 20
    assert max(at_once[100:]) <= 3


def test_an_idle_worker_fills_a_hundred_slots_in_seven_periods():
    simulate(jobs := [job("call", 0, 0.5) for _ in range(100)], 100)
    assert jobs[-1].started < 0.08


def test_a_long_job_delays_shorter_ones_only_once():
    simulate(jobs := [job("report", 5.0)] + [job("report", 0.1) for _ in range(10)], 10)
    assert jobs[-1].ended == pytest.approx(1 + 10 * 0.2, abs=0.05)


@pytest.fixture
def busy():
    rule = PacingRule()
    rule.classify("render", 0.2, 0.05, has_ended=True)
    rule.classify("mail", 0.015, 0.05, has_ended=True)
    rule.started((1, 1), RecentJob("render", 0, 0.0))
    rule.observed(0.01, is_busy=True)
    return rule


def test_a_busy_worker_admits_light_kinds_urgent_jobs_and_one_job_of_a_new_kind(busy):
    assert [busy.admits("render", priority) for priority in (-1, 0, 1)] == [True, False, False]
    assert (busy.admits("mail", 0), busy.admits("new", 0)) == (True, True)
    busy.started((2, 1), RecentJob("new", 0, 0.01))
    assert (busy.admits("new", 0), busy.held_kinds()) == (False, {"render", "new"})
    busy.presume_light(worked_s=0.2)
    assert (busy.admits("new", 0), busy.held_kinds()) == (True, {"render"})


def test_nothing_is_left_to_other_workers_because_of_a_kind_that_may_be_light():
    rule = PacingRule()
    rule.started((1, 1), RecentJob("new", 0, 0.0))
    rule.classify("new", 0.04, 0.05, has_ended=False)
    assert (rule.admits("new", 0), rule.held_kinds()) == (False, set())
    rule.classify("new", 0.06, 0.05, has_ended=False)
    assert rule.held_kinds() == {"new"}


@pytest.mark.parametrize(("kind", "used_s"), [("mail", 0.15), ("render", 0.0)])
def test_a_kind_changes_its_class_after_several_unusual_runs_but_not_after_one(busy, kind, used_s):
    was_light, seen = kind in busy.light, []
    for _ in range(10):
        busy.classify(kind, used_s, 0.05, has_ended=True)
        seen.append(kind in busy.light)
    assert (seen[0], seen[-1]) == (was_light, not was_light)


def test_a_light_kind_is_measured_again_only_if_a_run_clearly_exceeds_its_mean(busy):
    busy.recheck_light_kind("mail", 0.02)
    assert "mail" in busy.light
    busy.recheck_light_kind("mail", 0.03)
    assert "mail" not in busy.light | busy.heavy
    busy.classify("mail", 0.03, 0.05, has_ended=True)
    assert "mail" in busy.light


@pytest.mark.parametrize(
    ("slots", "timeout_s", "limit_s"),
    [(1, math.inf, 0.05), (10, 60, 0.05), (25, 60, 0.02), (10, 0.4, 0.02), (999, 1, 0.01)],
)
def test_many_slots_or_a_short_timeout_make_lighter_kinds_heavy(slots, timeout_s, limit_s):
    assert heavy_threshold_s(slots, timeout_s) == pytest.approx(limit_s)


def test_a_kind_is_limited_only_while_its_jobs_wait_long_for_connections():
    rule = ConnectionRule()
    rule.observed(Counter(tx=10), {"tx": [0.01] * 8}, 10)
    assert rule.limits == {}
    rule.observed(Counter(tx=8, mail=2), {"tx": [0.2] * 6}, 10)
    assert [rule.held_kinds(Counter(tx=count, mail=7)) for count in (2, 3)] == [set(), {"tx"}]
    rule.observed(Counter(tx=3), {}, 10)
    assert rule.limits == {"tx": 6}
    rule.observed(Counter(tx=6), {}, 10)
    assert rule.limits == {}
