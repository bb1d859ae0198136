"""Applies the rules of pacing in a worker: it observes the running jobs, and says what may be claimed and started.

    a job or a claim has to wait --> timer --> observe --> the executor starts, claims or releases
    a wake, a growing claim, the tick -------> observe

A claim cannot know what it will find. So claims begin small after a wake and after each heavy job, and grow while
their jobs turn out to be light. Other workers meanwhile take their share of a burst.

Always true: no timer runs while nothing waits, and a short job of a light kind costs no call.

Elsewhere: the rules (rule.py, connections.py); keeping rank and deadlines while kinds are held
(claiming/claim_route.py).
"""

import asyncio
import contextvars
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.service.worker.pacing import rule
from supervisor.service.worker.pacing.connections import LONG_WAIT_S, ConnectionRule
from supervisor.service.worker.pacing.meter import InterpreterMeter
from supervisor.service.worker.pacing.thread_switching import ThreadSwitching
from supervisor.service.worker.state.claim_plan import HeldKinds, PacingAllowance
from supervisor.service.worker.state.run import Run, RunKey
from supervisor.service.worker.state.worker_jobs import WorkerJobs

_CLAIM_GROWTH: Final = 4
"""Each light job that ends lets claims grow by this many. A stream of short jobs is at full speed after four claims."""


class Pacer:
    """Paces the *jobs* of one worker. If it is not on, it only measures.

    Args:
        exempt: The kinds that run in batches. They are never held.
        claims_in_full: Whether claims are small only in a backlog of held jobs, as batches and a set prefetch need.
        pools: The pools from which handlers borrow connections, if they are the worker's.
        on_observed: Called after the timer's observations.
    """

    def __init__(
        self,
        jobs: WorkerJobs,
        *,
        is_on: bool,
        exempt: frozenset[str],
        claims_in_full: bool,
        pools: HandlerPools | None,
        on_observed: Callable[[], None],
    ) -> None:
        self._jobs = jobs
        self.is_on = is_on
        self._exempt = exempt
        self._claims_in_full = claims_in_full
        self._waiters = list if pools is None else pools.waiters
        self._on_observed = on_observed
        self.interpreter = rule.PacingRule(exempt)
        self.connections = ConnectionRule()
        self.meter = InterpreterMeter()
        self._switching = ThreadSwitching()
        self._timer: asyncio.TimerHandle | None = None
        self._claimed_count = self._ended_count = 0  # jobs since claims last began small
        self._last_start_or_end_at = 0.0
        self._observed_at = self._shortest_lead_s = 0.0
        self._leads_s: dict[RunKey, float] = {}  # how long each job ran before it was first seen to wait for the pool
        self.was_holding = False
        self.has_released = False
        """Whether held jobs were released since a claim last took all due jobs."""

    def allowance(self, free: int) -> PacingAllowance:
        """What the next claim may ask for, if so many slots are *free*. Asking changes nothing."""
        if not self.is_on:
            return PacingAllowance(sys.maxsize, 0, None)
        starts = self.interpreter.allowed_starts()
        held = None
        may_grow = False
        if not starts or self.connections.limits:
            starts, held = min(starts, 1), self.held_kinds()
            may_grow = free > 0 and (not starts or held is not None)
            if not starts and (held is None or not self.interpreter.is_busy):  # the next observation decides
                return PacingAllowance(0, 0, None, may_grow)
        if self._claims_in_full and (held is not None or not self.has_released):
            return PacingAllowance(sys.maxsize, starts, held, may_grow)
        # After a hold, the held jobs are the first in their lanes.
        claimed, ended = (0, 0) if self.was_holding and held is None else (self._claimed_count, self._ended_count)
        if (jobs := _CLAIM_GROWTH * ended) < free:  # until jobs end, claims grow by half, and prefetch nothing
            jobs = min(free, max(jobs, starts, 1 + claimed // 2))
        return PacingAllowance(jobs, starts, held, may_grow)

    def note_allowance(self, allowance: PacingAllowance) -> None:
        """Note that the worker wants jobs, and now claims or waits as *allowance* says."""
        if allowance.may_grow:
            self.schedule_observation()
        if allowance.held is not None:
            self.was_holding = True
        elif self.was_holding and allowance.starts:
            self._claimed_count = 0
            self._ended_count = 0
            self.was_holding = False

    def held_kinds(self) -> HeldKinds | None:
        """The jobs to leave to other workers, if any."""
        kinds = self.interpreter.held_kinds()
        priorities = [job.priority for job in self.interpreter.recent_jobs.values() if kinds]
        if self.connections.limits:
            pool_kinds = self.connections.held_kinds(self._running_kinds())
            kinds |= pool_kinds
            priorities += [run.job.priority for run in self._jobs.running.values() if run.job.kind in pool_kinds]
        return HeldKinds(frozenset(kinds), min(priorities)) if kinds else None

    def claimed(self, count: int, *, took_all: bool) -> None:
        """Note a claim of *count* jobs."""
        if self._claimed_count and not self._ended_count and self._jobs.running:  # before the next claim grows
            self.observe()
        self._claimed_count += count
        self.has_released &= not took_all
        if took_all or self._claimed_count > count + self._jobs.concurrency:
            self.interpreter.expect_other_jobs()

    def admits(self, run: Run, now: float) -> bool:
        """Note the start of *run*, or return False if it must wait."""
        kind, priority = run.job.kind, run.job.priority
        if (limit := self.connections.limits.get(kind)) is not None:
            priorities = [running.job.priority for running in self._jobs.running.values() if running.job.kind == kind]
            if len(priorities) >= limit and min(priorities) <= priority and not run.is_admitted_by_pacing:
                return False
        if not (run.is_admitted_by_pacing or self.interpreter.admits(kind, priority)):
            return False
        if kind not in self.interpreter.light:
            if not self.interpreter.recent_jobs:  # the job must be neither charged nor judged for earlier time
                self._measure(now)
            self.interpreter.started(run.key, rule.RecentJob(kind, priority, now, self.meter.total_cpu_s))
        self._claimed_count = 0
        self._ended_count = 0
        self._last_start_or_end_at = now
        return True

    def ended(self, runs: Sequence[Run]) -> None:
        """Learn from *runs*, which are still among the running jobs if they were started."""
        interpreter = self.interpreter
        limits = self.connections.limits
        for run in runs:
            kind, took_s = run.job.kind, run.ended - run.started
            self._ended_count += 1
            if run.started and self.is_on and kind not in self._exempt:
                self._last_start_or_end_at = run.ended
                if took_s < rule.MEASURABLE_S and kind in limits:
                    del limits[kind]
                if took_s < rule.MEASURABLE_S and kind in interpreter.light and kind in interpreter.costs:
                    interpreter.costs[kind] *= 1 - rule.LAST_RUN_WEIGHT
                else:
                    self._measured_run_ended(run, took_s)
            self.meter.runs_ended += 1
            self.meter.ended_at = run.ended or time.monotonic()

    def forget(self, run: Run) -> None:
        """Undo the admission of *run*, which has not started after all."""
        self.interpreter.recent_jobs.pop(run.key, None)

    def forget_all(self) -> None:
        """Let no running job hold others back any longer."""
        self.interpreter.recent_jobs.clear()

    def _measured_run_ended(self, run: Run, took_s: float) -> None:
        now = time.monotonic()
        if now - self.meter.measured_at >= max(rule.PERIOD_S, min(took_s, rule.LONGEST_PERIOD_S)):
            self._measure(now)
        elif run.thread:
            self.meter.read_thread_cpu(run)
        self._learn(run, has_ended=True)
        if run.job.kind in self.interpreter.heavy:
            self.interpreter.ended(run.key, run.started)
        if run.job.kind in self.interpreter.heavy or run.job.kind in self.connections.limits:
            self._claimed_count = self._ended_count = 0

    def _learn(self, run: Run, *, has_ended: bool) -> None:
        limit_s = rule.heavy_threshold_s(self._jobs.slots, run.deadline - run.started)
        self.interpreter.classify(run.job.kind, run.interpreter_time_s, limit_s, has_ended=has_ended)

    def woken(self) -> None:
        """Prepare for a claim that the parent has asked for."""
        if time.monotonic() - self._last_start_or_end_at >= rule.BURST_GAP_S:
            self._claimed_count = self._ended_count = 0
        if self._jobs.running:
            self.observe()
        # Even without a pause this may be a burst. A claim of two still serves a single job in one round trip.
        self._claimed_count, self._ended_count = min(self._claimed_count, 2), 0

    def schedule_observation(self) -> None:
        """Observe again soon.

        Each observation interrupts a computing job, so they are rarer the longer it computes. They are also rarer if
        only the pool holds jobs, and its limits change slowly.
        """
        if self._timer is None:
            busy_s = time.monotonic() - self.interpreter.idle_at if self.interpreter.is_busy else 0.0
            lead_s = 0.0 if self.interpreter.recent_jobs else self._shortest_lead_s
            period_s = max(rule.PERIOD_S, min(max(busy_s, lead_s) / 4, rule.LONGEST_PERIOD_S))
            self._timer = asyncio.get_running_loop().call_later(period_s, self._on_timer, context=contextvars.Context())

    def _on_timer(self) -> None:
        self._timer = None
        self.observe()
        self._on_observed()

    def observe(self) -> None:
        """Measure the running jobs, and update both rules."""
        interpreter = self.interpreter
        running = self._jobs.running
        now = time.monotonic()
        if now - self.meter.measured_at < rule.PERIOD_S / 2:  # timers are not exact
            return
        used = self._measure(now)
        if not self.is_on:
            return
        computing = [
            run for run in used if run.interpreter_time_s >= rule.MEASURABLE_S and run.job.kind not in self._exempt
        ]
        if computing:
            self._learn_from_running(computing)
        self._switching.adapt(len(computing))
        interpreter.presume_light(self.meter.total_cpu_s)
        waits_s, leads_s = self._connection_waits(now)
        if waits_s or self.connections.limits:
            elapsed_s = now - self._observed_at
            self.connections.observed(self._running_kinds(), waits_s, self._jobs.concurrency, leads_s, elapsed_s)
        self._observed_at, self._shortest_lead_s = now, min(leads_s.values()) if leads_s else 0.0
        paced = [running[key] for key in interpreter.recent_jobs]
        paced = paced or [run for run in running.values() if run.job.kind in interpreter.heavy]
        # Until a wait for a connection has lasted long enough to set a limit, more jobs would only join it,
        # unless they have something else to do first. A job that waits for its journal has yet to show what it does.
        unlimited = waits_s.keys() - self.connections.limits if waits_s else ()
        undecided = any(
            run.awaits_journal or (run.job.kind in unlimited and leads_s[run.job.kind] < LONG_WAIT_S) for run in paced
        )
        interpreter.observed(now, is_busy=undecided or self.meter.is_busy_with(paced, used))

    def _learn_from_running(self, computing: list[Run]) -> None:
        """If a kind stops being light, its running jobs hold others back as if it had never been."""
        interpreter = self.interpreter
        were_light = set(self.interpreter.light)
        for run in computing:
            if not self._ended_count:  # no job of this burst has confirmed what earlier ones showed
                interpreter.recheck_light_kind(run.job.kind, run.interpreter_time_s)
            self._learn(run, has_ended=False)
        if changed := were_light - interpreter.light:
            for key, run in self._jobs.running.items():
                if (job := run.job).kind in changed and not run.ended:
                    interpreter.started(
                        key, rule.RecentJob(job.kind, job.priority, run.started, self.meter.total_cpu_s)
                    )

    def _measure(self, now: float) -> dict[Run, float]:
        light, heavy = self.interpreter.light, self.interpreter.heavy
        return self.meter.measure(self._jobs.running.values(), now, lambda kind: (kind in heavy) - (kind in light))

    def _connection_waits(self, now: float) -> tuple[dict[str, list[float]], dict[str, float]]:
        """By kind: for how long each job has waited for a connection, and the mean lead time of these jobs."""
        running = self._jobs.running
        if self._leads_s:
            self._leads_s = {key: lead_s for key, lead_s in self._leads_s.items() if key in running}
        waiting_since = {(run.job.id, run.job.token): at for run, at in reversed(self._waiters()) if run is not None}
        waits_s: defaultdict[str, list[float]] = defaultdict(list)
        total_leads_s: defaultdict[str, float] = defaultdict(float)
        for key in waiting_since.keys() & running.keys():
            if (kind := running[key].job.kind) not in self._exempt:
                waits_s[kind].append(now - waiting_since[key])
                total_leads_s[kind] += self._leads_s.setdefault(key, waiting_since[key] - running[key].started)
        return waits_s, {kind: total_leads_s[kind] / len(waits_s[kind]) for kind in waits_s}

    def _running_kinds(self) -> Counter[str]:
        return Counter([run.job.kind for run in self._jobs.running.values()])
