"""The jobs that a worker holds, and how many more it has room for.

    claim --> backlog (claimed, not started) --> running (each call uses one slot)
                                             '-> handed over (the call runs in an extra worker, but uses a slot here)

Always true: a job whose handler has `max_crashes=0` does not wait in the backlog (prefetch_guard.py), and a worker
claims no job that its recycling limits would not let it start.

Elsewhere: moving jobs from the backlog to a slot (executor.py); the arithmetic of claim sizes (claim_size.py); jobs
that could not make progress here (pacing.py).
"""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Set

from supervisor.model.claims import Guard
from supervisor.worker.claiming.claim_size import Capacity
from supervisor.worker.claiming.prefetch_guard import PrefetchGuard
from supervisor.worker.isolation.hand_overs import HandOvers
from supervisor.worker.pacer import Pacer
from supervisor.worker.pacing import Avoided
from supervisor.worker.recycling import WorkerLimits
from supervisor.worker.run import Run, RunKey


class Holdings:
    """The state that the claim loop reads and the executor changes. `Executor` describes the arguments."""

    pacer: Pacer

    def __init__(
        self,
        *,
        slots: int,
        prefetch: int | None,
        lease_until: Callable[[], float],
        guard: PrefetchGuard | None,
        limits: WorkerLimits | None,
        hand_overs: HandOvers,
    ) -> None:
        self._capacity = Capacity(slots, prefetch)
        self._guard = guard
        self._worker_limits = limits
        self._lease_until = lease_until
        self._awaits_lease = False
        self._backlog: deque[Run] = deque()
        self._limited: Set[str] = frozenset()  # queues with a limit, as of the last claim
        self.running: dict[RunKey, Run] = {}
        self._sharing_slots = 0  # running jobs that use no slot of their own, because they joined a batch
        self.hand_overs = hand_overs
        self._lent = 0  # the number of its loans, as a field for speed
        self._alone = False
        self._stopped = False
        self._resumes: asyncio.TimerHandle | None = None  # set while starts are paused for lack of threads or memory

    @property
    def waiting(self) -> int:
        """How many jobs wait in the backlog."""
        return len(self._backlog)

    def room(self) -> int:
        """How many jobs to claim now: enough to fill the slots and the backlog, or 0 if the backlog is not low yet."""
        return (room := self._room_for_any()) and self.pacer.room(room, self._capacity.slots, self.free_slots)

    def detour(self) -> tuple[Avoided, int] | None:
        """What a claim has to skip and how many jobs it may ask for, if there is no `room` only because of pacing."""
        avoided = self.pacer.avoided() if self.pacer.placed else None
        if avoided is None or not self.free_slots() or not (room := self._room_for_any()):
            return None
        return avoided, self.pacer.room_for_others(room, self._capacity.slots)

    def _room_for_any(self) -> int:
        if self._alone or self._stopped or self._resumes is not None:  # `_is_paused`, inlined for speed
            return 0
        running = len(self.running)
        on_board = self._on_board() if self._lent else running
        room = self._capacity.room(running - self._sharing_slots + self._lent, len(self._backlog), on_board)
        return room if self._guard is None and self._worker_limits is None else self._restricted(room)

    def _on_board(self) -> int:
        """How many jobs have left the backlog, but still have entries on the scoreboard."""
        return len(self.running) + sum(1 for _ in self.hand_overs.pending())

    def refill_at(self) -> int:
        """The backlog size above which there is no `room`."""
        return self._capacity.refill_at()

    def _restricted(self, room: int) -> int:
        if self._worker_limits is not None:
            room = max(0, min(room, self._worker_limits.starts_left - len(self._backlog)))
        if self._guard is None:
            return room
        if time.monotonic() >= self._lease_until():  # a guarded job would have to wait for the renewal
            self._awaits_lease = True
            return 0
        return min(room, self._startable() + self._guard.prefetch)

    def _startable(self) -> int:
        """How many newly claimed jobs could start immediately, regardless of their kinds."""
        return max(0, self._capacity.slots - self.slots_used - len(self._backlog))

    def guard(self, limit: int) -> Guard | None:
        """The guard that a claim of *limit* jobs needs, if any."""
        if self._guard is None or limit <= (startable := self._startable()):
            return None
        return Guard(self._guard.kinds, startable)

    @property
    def slots_used(self) -> int:
        """How many slots are taken."""
        return len(self.running) - self._sharing_slots + self._lent

    def limited_room(self) -> int:
        """How many jobs to claim now from queues with a limit."""
        waiting = sum(run.job.queue in self._limited for run in self._backlog) if self._limited else 0
        return self._capacity.limited_room(self.slots_used, waiting)

    @property
    def slots(self) -> int:
        """The maximum number of concurrent jobs."""
        return self._capacity.slots

    def held_by_queue(self) -> Counter[str]:
        """How many jobs of each queue run or wait here, or use a slot of this worker."""
        held = Counter(run.job.queue for run in (*self.running.values(), *self._backlog))
        for loan in self.hand_overs.loans.values():
            held.update(loan.call.queues)
        return held

    def free_slots(self) -> int:
        """How many newly claimed jobs could start immediately."""
        return self._capacity.free(self.slots_used, len(self._backlog))

    def held(self) -> list[Run]:
        """All runs whose handlers have not returned, started or not."""
        return [*self.running.values(), *self._backlog, *self.hand_overs.pending()]

    def _is_paused(self) -> bool:
        return self._alone or self._stopped or self._resumes is not None

    def empty_backlog(self) -> list[Run]:
        """Empty the backlog and return its runs; the caller must release them."""
        runs = list(self._backlog)
        self._backlog.clear()
        return runs
