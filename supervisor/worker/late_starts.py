"""Turns back jobs that were started together with one that unexpectedly computes.

A worker starts as many jobs of a cheap kind at once as it has free slots. If the next jobs of the same kind
compute, no earlier measurement could have shown that. But each of them reaches its handler late, because the first one
has the interpreter. It is then released instead, so that an idle worker can take it.

Always true: the handler of a job that is turned back was never called. Lateness alone turns no job back, because a
busy machine causes that too. A false alarm costs a release. It happens at most once a second, because for the rest of
that second only a job that has computed for COMPUTING_S counts.

Elsewhere: pacing the jobs that follow (pacing.py).
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from supervisor.model.outcome import Outcome
from supervisor.model.transitions import JobEvent
from supervisor.runtime.platform import threads
from supervisor.worker import pacing
from supervisor.worker.run import Run, RunKey

LATE_S: Final = 0.004
"""A computing thread keeps the interpreter for 5 ms at a time."""
LATE_ON_LOOP_S: Final = 0.03
TURNED_BACK: Final = Outcome(JobEvent.RELEASED, reason="paced")
_IN_THREAD_S: Final = 0.003
_IN_THREADS_S: Final = 0.02
_TOGETHER_S: Final = 0.1
_READ_EVERY_S: Final = 0.002
_EPISODE_S: Final = 0.2
_EVERY_S: Final = 1.0


class LateStarts:
    """The late starts of one executor.

    Args:
        end: Sets the outcome of a run, in the thread that would have called its handler.
    """

    def __init__(self, running: Mapping[RunKey, Run], end: Callable[[Run, Outcome], None]) -> None:
        self._running = running
        self._end = end
        self._began_at = -_EVERY_S
        self._read_at = 0.0
        self.returned_at: dict[str, float] = {}
        """When a synchronous handler of each kind last returned."""
        self.in_group = False
        """Whether the last claim had several jobs. Only then are runs `unchecked`."""
        self.in_stream = False
        """Whether recent jobs were very short, so that a little computing is already a surprise."""
        self.loop_s = 0.0
        """The processor time of the event loop's thread when the executor last started jobs of a group."""

    def turn_back(self, run: Run, *, on_loop: bool) -> bool:
        """End *run*, which is `unchecked` and late, if another job is computing. Return whether it was ended."""
        now = time.monotonic()
        if run.together is not None:
            return False
        needs_proof = _EPISODE_S < run.started - self._began_at < _EVERY_S
        is_surprise = self.in_stream and not needs_proof
        if on_loop:
            usual_s = 0.0 if is_surprise else pacing.COMPUTING_S * len(self._running)
            computes = time.thread_time() - self.loop_s >= LATE_ON_LOOP_S + usual_s
        elif is_surprise:
            computes = any(_computed_s(run, list(self._running.values())))
        else:
            computes = self._its_kind_computes(run, now, needs_proof=needs_proof)
        if computes:
            if now - self._began_at >= _EVERY_S:
                self._began_at = now
            self._read_at = 0.0
            self._end(run, TURNED_BACK)
        return computes

    def _its_kind_computes(self, run: Run, now: float, *, needs_proof: bool) -> bool:
        kind = run.job.kind
        if now - self.returned_at.get(kind, 0.0) < pacing.COMPUTING_S or now - self._read_at < _READ_EVERY_S:
            return False
        self._read_at = now
        alike = [other for other in list(self._running.values()) if other.job.kind == kind]
        if any(used_s >= pacing.COMPUTING_S for used_s in _computed_s(run, alike)):
            return True
        # Threads take turns, so many of them may begin before any single one has computed for long.
        recent = [other for other in alike if other.started > run.started - _TOGETHER_S]
        return not needs_proof and sum(_computed_s(run, recent)) >= _IN_THREADS_S


def _computed_s(run: Run, others: list[Run]) -> Iterator[float]:
    """The processor time of each of *others* that has used most of a turn, and is at least as urgent as *run*."""
    for other in others:
        if other.thread and other is not run and other.outcome is None and other.job.priority <= run.job.priority:
            unread_s = (threads.processor_s(other.thread) or other.thread_s) - other.thread_s
            if other.used_s + unread_s >= _IN_THREAD_S:
                yield other.used_s + unread_s
