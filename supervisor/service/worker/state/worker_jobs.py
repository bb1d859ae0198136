"""The jobs that a worker holds, and the slots that they use.

    claim --> backlog (claimed, not started) --> running (each call uses one slot)
                                             '-> handed over (the call runs in an extra worker, but uses a slot here)

While a main-thread job runs, here or in a lent slot, no other job starts. Afterwards the worker claims as if it had one
slot, because the next jobs probably need the main thread too, and other workers may be idle.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

from supervisor.service.worker.state.hand_overs import HandOvers
from supervisor.service.worker.state.run import Run, RunKey

PauseReason = Literal["drain", "retiring", "starved", "reserving", "emptying", "completing_batch"]
ReleaseReason = Literal["cancel", "drain", "isolation", "paced", "paused", "size", "starved", "stuck", "withdrawn"]


@dataclass(slots=True)
class WorkerJobs:
    """The state that the claimer and the parts of the executor share."""

    concurrency: int
    hand_overs: HandOvers
    main_thread_mode: bool = False
    """Whether the last job needed the main thread."""
    in_main_thread: RunKey | None = None
    backlog: deque[Run] = field(default_factory=deque)
    running: dict[RunKey, Run] = field(default_factory=dict)
    calls: int = 0
    """The handler calls that use a slot, here or in extra workers."""
    pause_reasons: set[PauseReason] = field(default_factory=set)
    """Why no job starts: a drain or a retirement, a lack of threads or memory, a suspect, or an unfilled batch."""
    may_start_suspect_here: bool = False
    """Whether the suspect for which a slot is reserved may start here. Otherwise it waits for an extra worker."""
    backlog_released_at: float = 0.0
    """When pacing last released the backlog."""
    small_batch_kinds: set[str] = field(default_factory=set)
    """The kinds whose recent batches stayed small, because no due job could join them."""

    @property
    def slots(self) -> int:
        """The slots for which the worker claims."""
        return 1 if self.main_thread_mode and self.concurrency else self.concurrency

    @property
    def slots_used(self) -> int:
        """How many of `slots` are taken."""
        return (
            int(self.in_main_thread is not None or self.calls >= self.concurrency)
            if self.main_thread_mode
            else self.calls
        )

    def all(self) -> list[Run]:
        """All runs whose handlers have not returned, started or not."""
        return [*self.running.values(), *self.backlog, *self.hand_overs.pending()]

    def by_queue(self) -> Counter[str]:
        """How many jobs of each queue run or wait here, or use a slot of this worker."""
        held = Counter(run.job.queue for run in (*self.running.values(), *self.backlog))
        for loan in self.hand_overs.lent_slots.values():
            held.update(loan.call.queues)
        return held

    def pop_waiting(self, predicate: Callable[[Run], bool] = bool) -> list[Run]:
        """Remove the runs that *predicate* selects from the backlog, and return them."""
        taken = dict.fromkeys(filter(predicate, self.backlog))
        kept = [run for run in self.backlog if run not in taken]
        self.backlog.clear()  # in place, because a caller may hold the deque
        self.backlog.extend(kept)
        return list(taken)
