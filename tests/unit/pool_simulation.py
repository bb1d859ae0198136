"""One worker with a backlog and a pool, in virtual time. Each job waits, uses a connection, and waits again."""

import heapq
import itertools
import random
from collections import Counter, deque
from collections.abc import Callable, Iterator
from statistics import fmean
from typing import NamedTuple

from supervisor.service.worker.pacing.connections import ConnectionRule
from supervisor.service.worker.pacing.rule import LONGEST_PERIOD_S, PERIOD_S

KIND = "write"
CLAIM_S = 0.002
TICK_S = 0.25


class Workload(NamedTuple):
    """The times are means. Each job's own times differ from them by up to the share *spread*."""

    slots: int
    connections: int
    before_s: float
    transaction_s: float
    after_s: float
    spread: float = 0.25

    @property
    def useful_slots(self) -> float:
        """How many running jobs keep the pool busy, by Little's law."""
        return self.connections * (self.before_s + self.transaction_s + self.after_s) / self.transaction_s


def draw(seed: int) -> Workload:
    """A workload whose slots ask for between 0.7 and 10 times as much as its pool can serve."""
    rng = random.Random(seed)
    slots = round(10 * 100 ** rng.random())
    connections = rng.choice([1, 2, 2, max(2, slots // 25)])
    before_s, after_s = rng.choice([(1, 0), (1, 0), (0, 1), (1, 1), (0.1, 1), (1, 0.1)])
    scale_s, overload = 0.2 * 50 ** rng.random(), 0.7 * 14 ** rng.random()
    transaction_s = overload * connections * (before_s + after_s) * scale_s / slots
    return Workload(slots, connections, before_s * scale_s, transaction_s, after_s * scale_s, rng.choice([0, 0.25, 1]))


class Simulation:
    """Runs so many *jobs*. Without a *rule*, pacing is off."""

    def __init__(self, workload: Workload, jobs: int, rule: ConnectionRule | None) -> None:
        self._workload = workload
        self._rule = rule
        self._queued = jobs
        self._running = 0
        self._free = workload.connections
        self._line: deque[tuple[float, float, Iterator[float | None]]] = deque()  # since when, lead time, job
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._rng = random.Random(0)
        self._now = 0.0
        self.seconds = 0.0
        """When the last job ended."""
        self.running_at_ends: list[int] = []
        """How many jobs were running whenever one ended during the backlog."""
        self._observe(0.0)
        while self._events:
            self._now, _, event = heapq.heappop(self._events)
            event()

    def _later(self, seconds: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self._now + seconds, next(self._order), event))

    def _start_jobs(self) -> None:
        slots = self._workload.slots
        limit = min(slots, self._rule.limits.get(KIND, slots)) if self._rule else slots
        while self._queued and self._running < limit:
            self._queued -= 1
            self._running += 1
            self._resume(self._job(), self._now + CLAIM_S)

    def _job(self) -> Iterator[float | None]:
        """Yield seconds to sleep, or None to wait in line."""
        load = self._workload
        before_s, transaction_s, after_s = (
            mean_s * self._rng.uniform(1 - load.spread, 1 + load.spread)
            for mean_s in (load.before_s, load.transaction_s, load.after_s)
        )
        yield CLAIM_S + before_s
        if self._free:
            self._free -= 1
        else:
            yield None
        yield transaction_s
        if self._line:
            since, lead_s, job = self._line.popleft()
            self._resume(job, since - lead_s)
        else:
            self._free += 1
        yield after_s
        if self._queued:
            self.running_at_ends.append(self._running)
        self._running -= 1
        self.seconds = self._now
        self._start_jobs()

    def _resume(self, job: Iterator[float | None], started: float) -> None:
        for seconds in itertools.islice(job, 1):
            if seconds is None:
                self._line.append((self._now, self._now - started, job))
            else:
                self._later(seconds, lambda: self._resume(job, started))

    def _observe(self, elapsed_s: float) -> None:
        if self._rule:
            waits_s = {KIND: [self._now - since for since, _, _ in self._line]} if self._line else {}
            leads_s = {KIND: fmean([lead_s for _, lead_s, _ in self._line])} if self._line else {}
            self._rule.observed(Counter({KIND: self._running}), waits_s, self._workload.slots, leads_s, elapsed_s)
        self._start_jobs()
        if self._queued:
            lead_s = self._line[0][1] if self._line else 0.0
            held_period_s = max(PERIOD_S, min(lead_s / 4, LONGEST_PERIOD_S))
            period_s = held_period_s if self._running < self._workload.slots else TICK_S
            self._later(period_s, lambda: self._observe(period_s))
