"""The rules for starting jobs: a worker starts a job only if the job can make progress there.

A worker has one interpreter and few connections. Jobs that need more of either than it has would only share them, and
occupy slots. So a job needs a place in a *window*, unless its kind is known to be cheap:

    kind of job   known by                                window                  it grows after
    cheap         its runs use less than 10 ms            none
    cheap again   the same, but the worker has been idle  one for all such kinds  3 ms
    new           no run has ended here yet               its own                 10 ms
    computing     its runs use 10 ms or more              one for all such kinds  as long as a run computes, up to 0.1 s
    crowded       a run has waited 0.1 s for a connection its own                 nothing of that kind waits any more

A window starts with one place. When it is full, and its jobs have left the interpreter alone for the time in the table,
it doubles. It shrinks when a job ends that has computed without such a pause. If no job has started in it or finished
computing for a second, it gains a place anyway, because jobs may be waiting for each other. It keeps that place while
the older jobs run, so that they do not hold up each of the shorter ones for another second.

Always true: an empty window has a place. A job that is more urgent than all jobs in its window needs no place. No rule
depends on how much of a core the worker gets. Nothing here reads a clock or knows a process.

Elsewhere: applying these rules (pacer.py); measuring (interpreter_use.py); claiming other kinds while a window is full
(skipping.py).
"""

from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

COMPUTING_S: Final = 0.01
"""A run that uses the interpreter for this long counts as computing."""
CROWDED_AFTER_S: Final = 0.1
STALL_S: Final = 1.0
COLD_AFTER_S: Final = 0.03
ANY_NUMBER: Final = 1 << 16

_AGAIN_TRIAL_S: Final = 0.003
_NEW_TRIAL_S: Final = 0.01
_LONGEST_TRIAL_S: Final = 0.1
_SKIP_AFTER_S: Final = 0.03  # a full window usually grows sooner, and then claims need not skip its kinds
_OVERLAP_BELOW_S: Final = 0.05  # shorter jobs run in pairs, so that the interpreter is not idle during a claim
_PAUSE_S: Final = 0.008  # during a shorter pause, a computing job may only have waited for the interpreter
_RECENTLY_S: Final = 0.1
_UNCROWDED_AFTER_S: Final = 1.0
_BRIEF_S: Final = 0.02
_COST_DECAY: Final = 0.25
_CLAIM_GROWTH: Final = 4
_TRUSTED_STREAK: Final = 16


Key: TypeAlias = tuple[int, int]
"""Identifies a run."""


class Placed(NamedTuple):
    """A running job in a window."""

    kind: str
    priority: int
    started: float


@dataclass(slots=True, eq=False)
class Window:
    """How many jobs of some kinds may run at once. Times are monotonic seconds."""

    trial_s: float
    """For how long it is observed before it grows."""
    size: int = 1
    jobs: dict[Key, Placed] = field(default_factory=dict)
    observed_since: float = 0.0
    moved_at: float = 0.0
    """When a job last started, or finished computing."""
    free_at: float = 0.0
    """When its jobs were last seen to leave the interpreter alone."""
    busy_at: float = 0.0
    waited_at: float = 0.0
    """When one of its jobs last waited for a connection, if its kind is crowded. Otherwise 0."""

    @property
    def places(self) -> int:
        """How many more jobs may start. Negative if more are running than its size."""
        return self.size - len(self.jobs)


class Avoided(NamedTuple):
    """The *kinds* that a worker cannot start now, except for jobs with a priority number below *urgent_below*."""

    kinds: frozenset[str]
    urgent_below: int


class Pace:
    """What one worker knows about the kinds of jobs, and their windows.

    Args:
        exempt: Kinds that never need a place. Their jobs run in batches, which a small claim would split. So claims
            are then kept small only while other kinds have a backlog.
    """

    def __init__(self, exempt: frozenset[str] = frozenset()) -> None:
        self.unpaced: set[str] = set(exempt)
        """The kinds whose jobs need no place now."""
        self.placed: dict[Key, Window] = {}
        """The window of each running job that has one."""
        self.computing = Window(_NEW_TRIAL_S)
        self._again = Window(_AGAIN_TRIAL_S)
        self._own: dict[str, Window] = {}
        self._exempt = exempt
        self._cheap: set[str] = set()
        self._costs: dict[str, float] = {}  # of the computing kinds: the interpreter time of a recent run
        self._expects_batch = bool(exempt)
        self._streak = 0  # how many jobs were claimed since one last needed a place
        self._cheap_streak = 0  # the same, but disregarding jobs that were already known to compute

    def window_of(self, kind: str) -> Window:
        """The window for the jobs of a *kind* that is not in `unpaced`."""
        if kind in self._own:
            return self._own[kind]
        if kind in self._costs:
            return self.computing
        return self._again if kind in self._cheap else self._own.setdefault(kind, Window(_NEW_TRIAL_S))

    def windows(self) -> Iterator[Window]:
        """The windows that have jobs."""
        return (window for window in (self.computing, self._again, *self._own.values()) if window.jobs)

    def is_new(self, kind: str) -> bool:
        """Whether nothing is known about *kind* yet."""
        return kind not in self._cheap and kind not in self._costs

    def is_saturated(self, window: Window) -> bool:
        """Whether the jobs of *window* are known to compute, or to wait for connections."""
        return window is self.computing or bool(window.waited_at)

    def crowded(self) -> list[str]:
        """The kinds that are limited by connections."""
        return [kind for kind, window in self._own.items() if window.waited_at and window.jobs]

    # ---- what to claim

    def claim_size(self, slots: int, free: int = ANY_NUMBER) -> int:
        """The most jobs to claim, if *free* of the *slots* are free. It follows the kinds of the last claims."""
        if self._streak >= _TRUSTED_STREAK or self._expects_batch:
            return ANY_NUMBER
        size = _CLAIM_GROWTH * self._streak or min(1, free)
        for window in self.windows():
            # Prefetching waits a moment, so that other workers can fill their slots first.
            if self.is_wide_open(window, slots) and window.free_at - window.moved_at >= _RECENTLY_S:
                return ANY_NUMBER
            size = max(size, min(window.places, free))
        return size

    def claim_size_for_others(self, slots: int) -> int:
        """The most jobs to claim while skipping the kinds that are `avoided`."""
        only_cheap = self.computing.places <= 0 and self._cheap_streak >= _TRUSTED_STREAK
        return ANY_NUMBER if only_cheap or self._exempt else self.claim_size(slots)

    def is_wide_open(self, window: Window, slots: int) -> bool:
        """Whether only the slots limit the jobs of *window*, so that they may be prefetched."""
        return window.size > slots and not self.is_saturated(window)

    def claimed(self, count: int) -> None:
        """Note a claim of *count* jobs."""
        self._streak += count
        self._cheap_streak += count

    def saw_backlog(self, kinds: Set[str]) -> None:
        """Note the *kinds* of which more jobs seem to be due. The set is empty if a claim has taken all due jobs."""
        self._expects_batch = bool(self._exempt & kinds if kinds else self._exempt)

    def full_windows(self) -> list[Window]:
        """The windows without a free place. While there is one, an ordinary claim might find a job for it."""
        return [window for window in self.windows() if len(window.jobs) >= window.size]

    def avoided(self, now: float) -> Avoided | None:
        """What claims must skip. None if no window is full, or if it is better to wait for one to grow."""
        full = self.full_windows()
        if not full or not all(self.is_lasting(window, now) for window in full):
            return None
        kinds = {kind for kind in (*self._costs, *self._cheap, *self._own) if kind not in self.unpaced}
        urgent_below = min(job.priority for window in full for job in window.jobs.values())
        return Avoided(frozenset(kind for kind in kinds if self.window_of(kind) in full), urgent_below)

    def is_lasting(self, window: Window, now: float) -> bool:
        """Whether *window*, if it is full, is likely to stay so for a while."""
        return self.is_saturated(window) or now - window.observed_since >= _SKIP_AFTER_S

    def went_cold(self) -> None:
        """Note that no job has started or ended for COLD_AFTER_S. The next jobs may be unlike the last ones."""
        self.unpaced &= self._exempt
        self._streak = self._cheap_streak = 0
        self._again.size = len(self._again.jobs) + 1
        self.computing.size = min(self.computing.size, len(self.computing.jobs) + 1)

    # ---- starts and ends

    def start(self, key: Key, job: Placed) -> bool:
        """Give *job* a place, or return False if it must not start now."""
        window = self.window_of(job.kind)
        if len(window.jobs) >= window.size and any(other.priority <= job.priority for other in window.jobs.values()):
            return False
        if not window.jobs:
            window.observed_since = job.started
        if window is self.computing:
            window.trial_s = min(_LONGEST_TRIAL_S, self._costs[job.kind])
            self._cheap_streak = max(0, self._cheap_streak - 1)
        else:
            self._cheap_streak = 0
        self._place(key, job, window)
        window.moved_at, self._streak = job.started, 0
        return True

    def _place(self, key: Key, job: Placed, window: Window) -> None:
        self.forget(key)
        window.jobs[key] = job
        self.placed[key] = window

    def forget(self, key: Key) -> None:
        """Free the place of a job, if it has one, without learning anything from it."""
        if (window := self.placed.pop(key, None)) is not None:
            del window.jobs[key]

    def ended(self, key: Key, job: Placed, used_s: float, now: float) -> None:
        """Learn from a *job* that has used the interpreter for *used_s* seconds in all."""
        kind = job.kind
        self.forget(key)
        if kind in self._exempt:
            return
        if used_s >= COMPUTING_S or kind in self._costs:
            self._computing_kind_ended(job, used_s, now)
        if (own := self._own.get(kind)) is not None:
            if own.waited_at and now - own.waited_at < _UNCROWDED_AFTER_S and now - job.started >= _BRIEF_S:
                return
            del self._own[kind]
            for other, placed in list(own.jobs.items()):
                self.forget(other)
                if kind in self._costs:
                    self._place(other, placed, self.computing)
        if kind not in self._costs:
            self._cheap.add(kind)
            self._warm_up()

    def _computing_kind_ended(self, job: Placed, used_s: float, now: float) -> None:
        window, before = self.computing, self._costs.get(job.kind, 0.0)
        cost = max(used_s, before + _COST_DECAY * (used_s - before))
        if used_s < COMPUTING_S:
            window.size = min(window.size + 1, len(window.jobs) + 2)
        else:
            window.moved_at = now
            if window.free_at <= job.started:
                window.busy_at = now
                long_ones = sum(job.started - other.started >= STALL_S for other in window.jobs.values())
                least = long_ones + (2 if cost < _OVERLAP_BELOW_S else 1)
                window.size = max(least, min(len(window.jobs) + 1, window.size - max(1, window.size // 4)))
        if cost >= COMPUTING_S:
            self._set_cost(job.kind, cost)
            return
        del self._costs[job.kind]
        for key in [key for key, other in window.jobs.items() if other.kind == job.kind]:
            self.forget(key)

    def _set_cost(self, kind: str, cost: float) -> None:
        self._costs[kind] = cost
        self._cheap.discard(kind)
        self.unpaced.discard(kind)
        self._streak = 0

    def _warm_up(self) -> None:
        """A cheap job has ended, so the cheap kinds are still what they were."""
        self.unpaced |= self._cheap.difference(self._own) if self._own else self._cheap
        self._streak = max(self._streak, 2)
        while self._again.jobs:
            del self.placed[self._again.jobs.popitem()[0]]

    # ---- observations of running jobs

    def computes(self, jobs: dict[Key, Placed], used_s: float, now: float) -> None:
        """Note that one of *jobs*, which are all running jobs of one kind, has used *used_s* >= COMPUTING_S so far."""
        kind = next(iter(jobs.values())).kind
        if kind in self._exempt:
            return
        is_known = kind in self._costs
        self._set_cost(kind, max(used_s, self._costs.get(kind, 0.0)))
        if is_known or (kind in self._own and self._own[kind].waited_at):
            return
        self._own.pop(kind, None)
        window = self.computing
        for key, job in jobs.items():
            self._place(key, job, window)
        window.size, window.busy_at, window.observed_since = 1, now, now
        window.moved_at = max(job.started for job in window.jobs.values())

    def waits(self, jobs: dict[Key, Placed], waiters: int, longest_s: float, now: float) -> None:
        """Note that *waiters* of *jobs*, which are all running jobs of one kind, are waiting for a connection."""
        kind = next(iter(jobs.values())).kind
        window = self._own.get(kind)
        if kind in self._exempt or (longest_s < CROWDED_AFTER_S and (window is None or not window.waited_at)):
            return
        window = self._own.setdefault(kind, Window(_NEW_TRIAL_S))
        self.unpaced.discard(kind)
        for key, job in jobs.items():
            self._place(key, job, window)
        # One job may wait, so that a connection is not idle during a claim.
        window.size, window.waited_at, self._streak = max(1, len(jobs) - waiters + 1), now, 0

    def observed(self, window: Window, now: float, *, is_busy: bool, waits: bool) -> None:
        """Note what the jobs of *window* have done since the last observation.

        Args:
            is_busy: Whether they have used the interpreter, or are waiting for a processor in order to use it.
            waits: Whether one of them is waiting for a connection.
        """
        running = len(window.jobs)
        has_paused = window is not self.computing or now - window.busy_at >= _PAUSE_S
        if is_busy:
            window.busy_at = now
        elif has_paused and (now - window.observed_since >= window.trial_s or window.size > running):
            window.free_at = now
        if window.size > running or waits:
            return
        if window.free_at == now:
            careful = window is self.computing and now - window.busy_at < _RECENTLY_S
            window.size = running + (1 if window.waited_at else max(1, running // 2) if careful else running)
            window.observed_since = now
        elif now - window.moved_at >= STALL_S:
            window.size = running + 1
