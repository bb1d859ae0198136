"""Decides how many jobs a worker claims and prefetches: enough to fill its slots, plus a small backlog.

    recent run times        --> how many may wait: as many as can start within 50 ms
    the last claim          --> how many may share a slot, if a batch handler runs them together
    recent payload sizes    --> how many fit into half of CLAIM_BYTES

Always true: no other worker can claim a job that waits here, even an idle one. So the backlog is kept small, and jobs
that would wait too long are released.

Elsewhere: starting jobs (executor.py); when to claim (claim_loop.py); the upper limits, PREFETCH and PREFETCH_SHORT
(core/settings/fields.py).
"""

import time
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Final

from supervisor.core.model.batch import MAX_BATCH
from supervisor.core.model.claims import CLAIM_BYTES
from supervisor.core.model.handler import Handler
from supervisor.core.settings import PREFETCH, PREFETCH_SHORT

_PREFETCH_FOR_S: Final = 0.05
_REFILL_FOR_S: Final = 0.01
_LIMITED_FOR_S: Final = 0.05
_KEPT_FOR_S: Final = 0.25
_STUCK_AFTER_S: Final = 0.5
_STREAM_ENDED_AFTER_S: Final = 0.12
_STREAM_ENDED_AFTER_RUNS: Final = 10
_MIN_USEFUL_PREFETCH: Final = 6
"""A smaller backlog saves few claims. If starts are recorded, it adds round trips: a claim records them for free."""
_UNLIMITED: Final = 1 << 16
_MEAN_WEIGHT: Final = 0.1


def prefetch_of(setting: int | None, handlers: Iterable[Handler[...]]) -> int | None:
    """A worker's prefetch: the *setting* if it is given, or 0 if the rules of a task forbid prefetching."""
    if setting is None and any(handler.task_rules and not handler.task_rules.may_prefetch for handler in handlers):
        return 0
    return setting


class Capacity:
    """Calculates how many jobs a worker has room for.

    Args:
        slots: The maximum number of concurrent jobs.
        prefetch: How many more jobs may wait. None derives it from recent run times.
    """

    def __init__(self, slots: int, prefetch: int | None) -> None:
        self.slots = slots
        self.per_slot = 1
        """How many jobs of the next claim are expected to share one slot, as a batch."""
        self.expects_batches = False
        """Whether the jobs of the next claim are expected to begin batches."""
        self.keeps_min_backlog = True
        """Whether to keep a few jobs in the backlog even if they will not start in time."""
        self.records_starts = False
        """Whether the last job needed a record of its start (running/start_recorder.py)."""
        self.last_activity_at = time.monotonic()
        """When a job last started or ended."""
        self._prefetch = PREFETCH if prefetch is None else prefetch
        self._prefetch_short = PREFETCH_SHORT if prefetch is None else 0
        self._mean_s = 0.0  # exponential moving average of run times
        self._min_mean_s = 0.0  # its lowest value since the last tick
        self._ticked_at = 0.0
        self._max_by_size = _UNLIMITED  # how many jobs a claim may take, by the size of recent payloads

    def ended(self, took_s: float, at: float) -> None:
        """Note that a job has ended."""
        self.last_activity_at = at
        self._mean_s += _MEAN_WEIGHT * (took_s - self._mean_s)
        if self._mean_s < self._min_mean_s:
            self._min_mean_s = self._mean_s

    # ---- how many to claim

    def room(self, used: int, waiting: int, running: int) -> int:
        """How many jobs to claim now: enough to fill slots and backlog, or 0 if the backlog is not low yet.

        Args:
            used: How many slots are taken.
            waiting: How many jobs wait.
            running: How many jobs run. There are more of them than slots if they run in batches.
        """
        if self.expects_batches:  # no prefetching: a later claim may yield a fuller batch
            return 0 if waiting else max(0, min((self.slots - used) * self.per_slot, self.room_for_batches(running)))
        prefetch = self._prefetch_now()
        if waiting and (waiting > self._refill_threshold(prefetch) or 2 * waiting > self._max_by_size):
            return 0
        room = self.slots + prefetch - used - waiting
        if room <= 0:
            return 0
        return room if room < self._max_by_size else self._max_by_size

    def room_for_batches(self, held: int) -> int:
        """How many more jobs fit on the scoreboard and into one reply, if the worker has *held* so many."""
        return min(self.slots + max(self._prefetch, self._prefetch_short) + MAX_BATCH - held, self._max_by_size)

    def refill_at(self) -> int:
        """The backlog size above which `room` is 0, at the current run times."""
        return self._refill_threshold(self._prefetch_now())

    def record_payload_sizes(self, claimed: int, size: int) -> None:
        """Adapt the claim size to *claimed* jobs whose large payloads total *size* bytes. It at most doubles."""
        if not size and self._max_by_size == _UNLIMITED:
            return
        fitting = claimed * CLAIM_BYTES // (2 * size) if size else _UNLIMITED
        self._max_by_size = max(1, min(2 * self._max_by_size, fitting))

    def _prefetch_now(self) -> int:
        """The current prefetch limit: as many jobs as the slots are expected to start within _PREFETCH_FOR_S."""
        if self._mean_s <= 0:
            return self._prefetch
        # Jobs that start together end together, so a prefetched one can wait a whole run while another worker is idle.
        may_wait_too_long = self._prefetch_short and self._mean_s > _KEPT_FOR_S
        saves_little = self.slots * _PREFETCH_FOR_S < _MIN_USEFUL_PREFETCH * self._mean_s
        if saves_little and (self.records_starts or may_wait_too_long):
            return 0
        if self._prefetch_short and (short_job_prefetch := self._start_within(_PREFETCH_FOR_S)) > self._prefetch:
            return min(self._prefetch_short, short_job_prefetch)
        return min(self._prefetch, int(self.slots * _PREFETCH_FOR_S / self._mean_s))

    def _refill_threshold(self, prefetch: int) -> int:
        """The backlog size at which to claim again. A claim costs as much as several jobs, so it should be large."""
        if prefetch <= self._prefetch:
            return prefetch // 2
        return min(prefetch // 2, max(self._prefetch // 2, self._start_within(_REFILL_FOR_S)))

    def _start_within(self, seconds: float) -> int:
        # Use the lowest recent mean, so that waiting for a CPU does not make jobs look long.
        return int(self.slots * seconds / (self._min_mean_s or self._mean_s))

    def room_for_limited_queues(self, used: int, waiting: int) -> int:
        """How many jobs to claim now from queues with a limit, if *waiting* such jobs are already in the backlog.

        These jobs hold a permit from the moment of their claim, so they start before the rest of the backlog. A worker
        claims only as many as it has free slots for, now or within _LIMITED_FOR_S. If jobs are short enough to
        prefetch, it allows for at least one. Otherwise a worker that always has a backlog would never claim any.
        """
        starting_soon = 0
        if self._mean_s > 0:
            starting_soon = min(self._prefetch_now(), max(1, int(self.slots * _LIMITED_FOR_S / self._mean_s)))
        return max(0, max((self.slots - used) * self.per_slot, starting_soon) - waiting)

    def startable_now(self, used: int, waiting: int) -> int:
        """How many newly claimed jobs could start immediately."""
        free = (self.slots - used) * self.per_slot - waiting
        return free if free > 0 else 0

    def learn_batches(self, max_batch: int, claimed: int, used: int) -> None:
        """Estimate the batch size for the next claim from the last one.

        The estimate doubles while all claimed jobs can be batched. So batches grow quickly, but a few batch jobs do not
        make the worker claim many ordinary jobs.

        Args:
            max_batch: The largest batch that these jobs allow.
            claimed: The number of jobs in the last claim.
        """
        self.per_slot = max(1, min(max_batch, 2 * claimed // max(1, self.slots - used)))
        self.expects_batches = self.per_slot > 1

    def learn_keyed_batches(self, max_batch: int, keys: Sequence[object], *, stay_small: bool) -> None:
        """Do the same after a claim of jobs that share a call only if their *keys* are equal.

        The estimate is how many equal keys followed each other. If tenants alternate, a claim thus takes one job for
        each slot, and leaves the rest to claiming/batch_filler.py. Batches that *stay_small* are prefetched instead.
        """
        self.per_slot = min(max_batch, len(keys) // len(list(groupby(keys))))
        self.expects_batches = not stay_small

    # ---- how many to keep

    def backlog_to_keep(self, waiting: int) -> int:
        """How many of the *waiting* jobs may stay in the backlog while all slots are busy.

        Zero if no job has started or finished for a while. If jobs have become slower, as many as will start in time.

        Either condition must have held since the last tick. Waiting for a CPU briefly looks the same, and releasing
        short jobs costs far more than running them.
        """
        stuck_s = time.monotonic() - self.last_activity_at
        if stuck_s >= _STUCK_AFTER_S and self.last_activity_at < self._ticked_at - _STUCK_AFTER_S / 4:
            self._mean_s = max(self._mean_s, stuck_s)
            return 0
        in_time = int(self.slots * _KEPT_FOR_S / self._min_mean_s) if self._min_mean_s > 0 else waiting
        return max(2 * self._prefetch, in_time) if self.keeps_min_backlog else in_time

    def is_stalled(self) -> bool:
        """Whether no job has started or finished for a moment, and for far longer than recent jobs took."""
        typical_s, stalled_s = self._min_mean_s or self._mean_s, time.monotonic() - self.last_activity_at
        return typical_s > 0 and stalled_s >= max(_STREAM_ENDED_AFTER_S, _STREAM_ENDED_AFTER_RUNS * typical_s)

    def expect_long_jobs(self) -> None:
        """Prefetch nothing until short jobs finish again."""
        self._mean_s = self._min_mean_s = (self.slots + 1) * _PREFETCH_FOR_S

    def tick(self) -> None:
        """Begin a new period of measuring how long jobs run."""
        self._min_mean_s, self._ticked_at = self._mean_s, time.monotonic()
