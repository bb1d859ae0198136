"""Schedules the isolated runs of crash suspects, without starving other jobs.

    a death with several running jobs, or a poll --> due --> ask a worker to isolate: the dead worker's
    replacement, or the least busy one
    its answer, or its death --> a pause as long as the spell --> the next spell

A *spell* is a period in which a worker runs only suspects, one at a time. At most a quarter of the workers, and at
least one, isolate at once. The pause after a spell is skipped if a worker is idle. With fewer than four workers, spells
are short.

A new worker has no jobs, so it can isolate immediately. It is not preferred if interrupted workflows of the dead worker
need its slots to resume.

Any other worker must first become *quiet* by finishing its running jobs, within a timeout (its *patience*). If that
expires, a worker is asked again after ten times as long, with twice the patience, up to a minute. So suspects may wait
for long jobs, but a worker never waits longer than its patience to become quiet.

Elsewhere: what a worker does (worker/crash_suspects.py).
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Final

from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.wire.messages import Isolate, Isolated

_SPELL_S: Final = 1.0
_LONG_SPELL_S: Final = 10.0  # while three other workers run ordinary jobs
_BIRTH_S: Final = 0.5
_PATIENCE_S: Final = 1.0
_MOST_PATIENCE_S: Final = 60.0
_NOISE_PER_QUIET: Final = 10.0


class SuspectTurns:
    """Decides which worker isolates, and when the next spell may start.

    Args:
        workers: Returns the workers that are ready.
        expecting: Returns whether a worker is being started.
        processes: How many workers there should be.
    """

    def __init__(
        self, *, workers: Callable[[], Iterable[WorkerProcess]], expecting: Callable[[], bool], processes: int
    ) -> None:
        self._workers = workers
        self._expecting = expecting
        self._at_once = max(1, processes // 4)
        self._spell_s = _SPELL_S if processes < 4 else _LONG_SPELL_S
        self._due = False
        self._begun: dict[int, float] = {}  # pid -> when it was asked
        self._patience_s = _PATIENCE_S
        self._not_before = 0.0
        self._new_until = 0.0  # until then, prefer a new worker
        self._timer: asyncio.TimerHandle | None = None

    def due(self) -> None:
        """Ask a worker to isolate when possible, because suspects may be due."""
        self._due = True
        self._grant()

    def recovered(self, seconds: float, others: bool) -> None:
        """Schedule isolation for a suspect that is due in *seconds*. *others* is whether the dead worker also had
        interrupted jobs that resume now.
        """
        self._new_until = 0.0 if others else time.monotonic() + seconds + _BIRTH_S
        asyncio.get_running_loop().call_later(seconds, self.due)

    def fresh(self, worker: WorkerProcess) -> None:
        """Ask the new *worker* to isolate before its first claim, if suspects are waiting for it."""
        now = time.monotonic()
        if self._due and self._not_before <= now < self._new_until and len(self._begun) < self._at_once:
            self._ask(worker)

    def idle(self, worker: WorkerProcess) -> None:
        """Note that *worker* found no more jobs. If it runs none, it may isolate at once."""
        if self._due and worker.load == 0 and worker.hungry:
            self._grant()

    def _grant(self) -> None:
        if not self._due or len(self._begun) >= self._at_once:
            return
        free = [worker for worker in self._workers() if worker.pid not in self._begun]
        if not free:
            return
        worker = min(free, key=lambda one: one.load)
        quiet = worker.hungry and worker.load == 0
        until = max(self._not_before, self._new_until if self._expecting() else 0.0)
        left = until - time.monotonic()
        if left > 0 and not quiet:
            self._again_in(left)
            return
        self._ask(worker)

    def _ask(self, worker: WorkerProcess) -> None:
        self._begun[worker.pid] = time.monotonic()
        worker.tell(Isolate(self._patience_s, self._spell_s))

    def answered(self, worker: WorkerProcess, answer: Isolated) -> None:
        """Handle the end of *worker*'s spell, and schedule the next one."""
        took = time.monotonic() - self._begun.pop(worker.pid, time.monotonic())
        if not answer.quiet:
            self._idle(_NOISE_PER_QUIET * self._patience_s)
            self._patience_s = min(_MOST_PATIENCE_S, 2 * self._patience_s)
            return
        self._patience_s = _PATIENCE_S
        if answer.ran == 0:
            self._due = False
            return
        self._idle(took)

    def gone(self, worker: WorkerProcess) -> None:
        """Note that *worker* has died, perhaps because of the suspect that it ran."""
        begun = self._begun.pop(worker.pid, None)
        if begun is not None:
            self._idle(time.monotonic() - begun)

    def _idle(self, seconds: float) -> None:
        self._not_before = time.monotonic() + seconds
        self._again_in(0.0 if any(worker.hungry for worker in self._workers()) else seconds)

    def _again_in(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, self._grant)

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
