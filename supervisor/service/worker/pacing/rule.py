"""The rule of pacing: a job of a heavy kind waits while recently started jobs of heavy kinds keep the interpreter busy.

A kind counts as heavy until it is measured to be light. Each of these events lets heavy jobs start:

    no recent job is running                          one job
    the recent jobs are seen to be waiting            as many jobs again, so that their number doubles
    a heavy job ends, and was last seen waiting       one job, in its place
    any two other heavy jobs end                      one job, so that their number halves

Always true: a wrong class is harmless. A heavy kind that only waits fills all slots, and a light kind that computes
becomes heavy. Nothing here reads a clock or knows a process.

Elsewhere: applying the rule (pacer.py); measuring (meter.py); the same for connections (connections.py).
"""

from typing import Final, NamedTuple

from supervisor.service.worker.state.run import RunKey

HEAVY_S: Final = 0.05
"""The processor time of a heavy run. Ten lighter runs, the default concurrency, delay each other by half a second."""
RECENT_S: Final = 1.0
"""For how long a job can hold others back. It must be finite, because running jobs may be waiting for the held ones."""
CROWD_DELAY_S: Final = 0.5
"""By how much light jobs may delay each other if they fill all slots. With many slots, this lowers HEAVY_S."""
OVERLAP_S: Final = 0.05
"""Another heavy job may start while the recent ones together are expected to use less processor time than this."""
MEASURABLE_S: Final = 0.01
"""The least time of a run that says anything about it: two of the turns in which threads share the interpreter."""
PERIOD_S: Final = 0.01
"""The shortest time between two measurements."""
LONGEST_PERIOD_S: Final = 0.05
"""The longest time between two measurements while a job waits for them."""
BURST_GAP_S: Final = 0.05
"""If no job has started or ended for so long, the next jobs are a new burst, and may be unlike the earlier ones."""
LAST_RUN_WEIGHT: Final = 0.2
"""The weight of a run in the mean of its kind. One unusual run then does not change the class, but a few do."""


class RecentJob(NamedTuple):
    """A running job of a heavy or unknown kind. *total_cpu_s* is the processor time of all jobs at its start."""

    kind: str
    priority: int
    started: float
    total_cpu_s: float = 0.0


def heavy_threshold_s(slots: int, timeout_s: float) -> float:
    """The cost from which a kind is heavy: in all slots, its jobs would use half a second or half their timeout."""
    return min(HEAVY_S, max(MEASURABLE_S, min(CROWD_DELAY_S, timeout_s / 2) / max(1, slots)))


class PacingRule:
    """What one worker knows about its interpreter and its kinds. The kinds in *light* need not be measured."""

    def __init__(self, light: frozenset[str] = frozenset()) -> None:
        self.light = set(light)
        self.heavy: set[str] = set()
        self.costs: dict[str, float] = {}
        """The mean processor time of each kind of which a run has ended."""
        self.recent_jobs: dict[RunKey, RecentJob] = {}
        self.is_busy = False
        self.idle_at = 0.0
        self._granted_starts = 0  # starts that the last observation has allowed
        self._vacated_starts = 0.0  # starts that the ends of jobs have allowed

    def allowed_starts(self) -> int:
        """How many heavy jobs may start now. Short ones overlap, or the interpreter would be idle during each claim."""
        if self._granted_starts or self._vacated_starts >= 1:
            return max(self._granted_starts, int(self._vacated_starts))
        if not self.recent_jobs:
            return 1
        return int(sum(self.costs.get(job.kind, OVERLAP_S) for job in self.recent_jobs.values()) < OVERLAP_S)

    def admits(self, kind: str, priority: int) -> bool:
        """Whether a job may start. The first one of an unknown kind always may, so that the kind can be measured."""
        if (
            kind in self.light
            or self.allowed_starts()
            or all(priority < job.priority for job in self.recent_jobs.values())
        ):
            return True
        return kind not in self.heavy and all(job.kind != kind for job in self.recent_jobs.values())

    def held_kinds(self) -> set[str]:
        """The kinds to leave in the queue. There are none while the recent jobs may still turn out to be light."""
        recent = {job.kind for job in self.recent_jobs.values()}
        return set() if self.heavy.isdisjoint(recent) or self.allowed_starts() else self.heavy | recent

    def started(self, key: RunKey, job: RecentJob) -> None:
        """Note the start of a job whose kind is not light."""
        self._granted_starts = max(0, self._granted_starts - 1) if self.recent_jobs else 0
        self._vacated_starts = max(0.0, self._vacated_starts - 1)
        self.recent_jobs[key] = job

    def ended(self, key: RunKey, started: float) -> None:
        """Note the end of a job whose kind is not light."""
        self.recent_jobs.pop(key, None)
        # Only the latest observation counts. On a busy machine some are wrong, and each would renew the whole crowd.
        self._vacated_starts += 1 if self.idle_at > started and not self.is_busy else 0.5

    def expect_other_jobs(self) -> None:
        """Withdraw the starts that earlier jobs have allowed, because the next jobs may be unlike them."""
        self._vacated_starts = 0.0
        if not self.recent_jobs:
            self._granted_starts = 0

    def observed(self, now: float, *, is_busy: bool) -> None:
        """Note whether the recent jobs have kept the interpreter busy since the last observation."""
        for key in [key for key, job in self.recent_jobs.items() if now - job.started >= RECENT_S]:
            del self.recent_jobs[key]
        self.is_busy = is_busy
        self._granted_starts = 0 if is_busy else len(self.recent_jobs)
        if not is_busy:
            self.idle_at = now

    def classify(self, kind: str, used_s: float, limit_s: float, *, has_ended: bool) -> None:
        """Classify *kind*, which is heavy from *limit_s* on, after one of its runs has used *used_s*."""
        mean_s = self.costs.get(kind, used_s)
        mean_s += LAST_RUN_WEIGHT * (used_s - mean_s)
        if has_ended:
            self.costs[kind] = mean_s
        if mean_s >= limit_s:
            self.light.discard(kind)
            self.heavy.add(kind)
        elif has_ended and kind not in self.light:
            self._set_light(kind)

    def recheck_light_kind(self, kind: str, used_s: float) -> None:
        """Treat a light kind as unknown if one of its runs has already used measurably more than the kind's mean."""
        if kind in self.light and used_s > self.costs.get(kind, used_s) + MEASURABLE_S:
            self.light.remove(kind)
            del self.costs[kind]

    def presume_light(self, worked_s: float) -> None:
        """Treat an unknown kind as light once each recent job could have used HEAVY_S, and its own job has not."""
        before_s = worked_s - HEAVY_S * (len(self.recent_jobs) + 1)
        for kind in {job.kind for job in self.recent_jobs.values() if job.total_cpu_s <= before_s} - self.heavy:
            self._set_light(kind)

    def _set_light(self, kind: str) -> None:
        self.heavy.discard(kind)
        self.light.add(kind)
        for key in [key for key, job in self.recent_jobs.items() if job.kind == kind]:
            del self.recent_jobs[key]
