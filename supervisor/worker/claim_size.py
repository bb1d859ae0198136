"""The size of a claim. A worker should hold the jobs that run, and a few that wait for a slot.

    the time that recent jobs took --> how many may wait: as many as start within a moment
    the last claim                 --> how many may start in one slot, if a batch handler takes them together
    the size of its payloads       --> how many fit into half of CLAIM_BYTES

Always true: a job that waits here cannot be claimed by another worker, which may be idle. So few wait, and those that
would wait too long go back to the queue.

Elsewhere: starting them (executor.py); when to claim (claim_loop.py); the upper limits, PREFETCH and PREFETCH_SHORT
(settings/fields.py).
"""

import time
from typing import Final

from supervisor.model.batch import MAX_BATCH
from supervisor.model.claims import CLAIM_BYTES
from supervisor.settings import PREFETCH, PREFETCH_SHORT

_PREFETCH_FOR_S: Final = 0.05
_REFILL_FOR_S: Final = 0.01
_LIMITED_FOR_S: Final = 0.05
_KEPT_FOR_S: Final = 0.25
_STUCK_AFTER_S: Final = 0.5
_ANY_NUMBER: Final = 1 << 16
_MEAN_WEIGHT: Final = 0.1


class Capacity:
    """The room of one worker.

    Args:
        slots: The most jobs that run at once.
        prefetch: How many more jobs may wait. None derives it from how long jobs run.
    """

    def __init__(self, slots: int, prefetch: int | None) -> None:
        self.slots = slots
        self.per_slot = 1
        """How many of the jobs that come next may start in one slot."""
        self.keeps_spares = True
        """Whether a few jobs may go on waiting here although they will not start in time."""
        self.moved_at = time.monotonic()
        """When a job last started or ended."""
        self._prefetch = PREFETCH if prefetch is None else prefetch
        self._prefetch_short = PREFETCH_SHORT if prefetch is None else 0
        self._mean_s = 0.0  # how long recent jobs ran: an exponential mean
        self._least_mean_s = 0.0  # its lowest value since the last tick
        self._ticked_at = 0.0
        self._fitting = _ANY_NUMBER  # how many jobs a claim may take, by the size of recent payloads

    def ended(self, took_s: float, at: float) -> None:
        """Note that a job has ended."""
        self.moved_at = at
        self._mean_s += _MEAN_WEIGHT * (took_s - self._mean_s)
        if self._mean_s < self._least_mean_s:
            self._least_mean_s = self._mean_s

    # ---- how many to claim

    def room(self, used: int, waiting: int, running: int) -> int:
        """How many jobs to claim now: enough to fill slots and backlog, or 0 if the backlog is not low yet.

        Args:
            used: How many slots are taken.
            waiting: How many jobs wait.
            running: How many jobs run. There are more of them than slots if they run in batches.
        """
        if self.per_slot > 1:  # none for later, since a later claim may fill a batch
            most = self.slots + max(self._prefetch, self._prefetch_short) + MAX_BATCH  # as many as the scoreboard holds
            return 0 if waiting else max(0, min((self.slots - used) * self.per_slot, most - running, self._fitting))
        prefetch = self._prefetch_now()
        if waiting > self._low(prefetch) or 2 * waiting > self._fitting:
            return 0
        return max(0, min(self.slots + prefetch - used - waiting, self._fitting))

    def learn_sizes(self, claimed: int, size: int) -> None:
        """Note that the large payloads of so many *claimed* jobs have *size* bytes. After them, claims grow slowly."""
        fitting = claimed * CLAIM_BYTES // (2 * size) if size else _ANY_NUMBER
        self._fitting = max(1, min(2 * self._fitting, fitting))

    def _prefetch_now(self) -> int:
        """How many jobs may wait here now, judged by how long recent jobs ran.

        These are as many as the slots start within _PREFETCH_FOR_S. More may not wait, because another worker may be
        idle.
        """
        if self._mean_s <= 0:
            return self._prefetch
        usual = min(self._prefetch, int(self.slots * _PREFETCH_FOR_S / self._mean_s))
        short = self._start_within(_PREFETCH_FOR_S)
        return max(usual, min(self._prefetch_short, short)) if short > self._prefetch else usual

    def _low(self, prefetch: int) -> int:
        """How few jobs wait when it is time to claim. A claim costs as much as several jobs, so it should be large."""
        if prefetch <= self._prefetch:
            return prefetch // 2
        return min(prefetch // 2, max(self._prefetch // 2, self._start_within(_REFILL_FOR_S)))

    def _start_within(self, seconds: float) -> int:
        # A wait for a processor does not make jobs long.
        return int(self.slots * seconds / (self._least_mean_s or self._mean_s))

    def limited_room(self, used: int, waiting: int) -> int:
        """How many jobs to claim now from queues with a limit. *waiting* such jobs wait here already.

        Such a job has a permit of its queue from the moment of its claim, and other jobs may wait for that permit. So
        it starts before everything else in the backlog. A worker claims no more of them than it has free slots now, or
        will have within _LIMITED_FOR_S. If jobs are short enough to be prefetched, the answer is at least one:
        otherwise a worker that always has a backlog would never claim such a job.
        """
        soon = 0
        if self._mean_s > 0:
            soon = min(self._prefetch_now(), max(1, int(self.slots * _LIMITED_FOR_S / self._mean_s)))
        return max(0, max((self.slots - used) * self.per_slot, soon) - waiting)

    def free(self, used: int, waiting: int) -> int:
        """How many of the jobs that are claimed now can start at once."""
        return max(0, (self.slots - used) * self.per_slot - waiting)

    def learn_batches(self, most: int, claimed: int, used: int) -> None:
        """Expect as many jobs for one slot in the next claim as the last one suggests.

        If all of its jobs can be called together, that is twice as many as now. So batches grow fast, and a worker does
        not claim many ordinary jobs because of a few that come in batches.

        Args:
            most: How many of these jobs may be called together.
            claimed: How many there were.
        """
        self.per_slot = max(1, min(most, 2 * claimed // max(1, self.slots - used)))

    # ---- how many to keep

    def keeps(self, waiting: int) -> int:
        """How many of the *waiting* jobs may stay here while all slots are taken.

        If no job has started or ended for a while, that is none. If jobs now run longer than when the others were
        claimed, it is as many as start in time.

        Both must have been so for the whole time since the last tick. A process that has waited for a processor looks
        the same for a moment, and to release short jobs costs many times as much as to run them.
        """
        stuck_s = time.monotonic() - self.moved_at
        if stuck_s >= _STUCK_AFTER_S and self.moved_at < self._ticked_at - _STUCK_AFTER_S / 4:
            self._mean_s = max(self._mean_s, stuck_s)
            return 0
        in_time = int(self.slots * _KEPT_FOR_S / self._least_mean_s) if self._least_mean_s > 0 else waiting
        return max(2 * self._prefetch, in_time) if self.keeps_spares else in_time

    def tick(self) -> None:
        """Begin a new period of measuring how long jobs run."""
        self._least_mean_s, self._ticked_at = self._mean_s, time.monotonic()
