"""Turns back jobs that were started together with one that unexpectedly computes.

In a stream of very short jobs, a worker starts as many at once as it has free slots. If the next jobs of the same kind
compute, no earlier measurement could have shown that. But each of them reaches its handler late, because the first one
has the interpreter. It is then released instead, so that an idle worker can take it.

Always true: the handler of a job that is turned back was never called. Lateness alone turns no job back, because a
busy machine causes that too. A false alarm costs one release, and happens at most once a second.

Elsewhere: pacing the jobs that follow (pacing.py).
"""

import time
from collections.abc import Callable, Container, Mapping
from typing import Final

from supervisor.model.outcome import Outcome
from supervisor.model.transitions import JobEvent
from supervisor.runtime.platform import threads
from supervisor.worker.run import Run, RunKey

LATE_S: Final = 0.004
"""A computing thread keeps the interpreter for 5 ms at a time."""
LATE_ON_LOOP_S: Final = 0.03
TURNED_BACK: Final = Outcome(JobEvent.RELEASED, reason="paced")
_IN_THREAD_S: Final = 0.003
_EPISODE_S: Final = 0.2
_EVERY_S: Final = 1.0


class LateStarts:
    """The late starts of one executor.

    Args:
        placed: The runs that pacing has admitted. They are never turned back.
        end: Sets the outcome of a run, in the thread that would have called its handler.
    """

    def __init__(
        self, running: Mapping[RunKey, Run], placed: Container[RunKey], end: Callable[[Run, Outcome], None]
    ) -> None:
        self._running = running
        self._placed = placed
        self._end = end
        self._began_at = -_EVERY_S
        self.in_stream = False
        """Whether recent jobs were very short. Only then does the executor call `turn_back`."""
        self.loop_s = 0.0
        """The processor time of the event loop's thread when the executor last started jobs in a stream."""

    def turn_back(self, run: Run, *, on_loop: bool) -> bool:
        """End *run*, which is late, if another job is computing. Return whether it was ended."""
        now = time.monotonic()
        if run.together is not None or run.key in self._placed or _EPISODE_S < now - self._began_at < _EVERY_S:
            return False
        if not (time.thread_time() - self.loop_s >= LATE_ON_LOOP_S if on_loop else self._a_thread_computes(run)):
            return False
        if now - self._began_at >= _EVERY_S:
            self._began_at = now
        self._end(run, TURNED_BACK)
        return True

    def _a_thread_computes(self, run: Run) -> bool:
        for other in list(self._running.values()):
            if other.thread and other is not run and other.outcome is None and other.job.priority <= run.job.priority:
                unread_s = (threads.processor_s(other.thread) or other.thread_s) - other.thread_s
                if other.used_s + unread_s >= _IN_THREAD_S:
                    return True
        return False
