"""The time limits that change while a job runs: those of its steps, and the one that progress renews.

    job.progress()   --> the run's deadline moves, unless it has passed
    a wait for us    --> the time does not count for `progress_timeout`
    a step's limit   --> an async function is cancelled; a plain one sees `job.cancelled` (durable/calls/step.py)
    kill_after later --> the function still runs: the parent kills the worker, as after the job's own timeout

Always true: the scoreboard has the earliest of a run's limits, so a function that blocks the event loop is ended too.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Final

from supervisor.runtime.clock import to_ns
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.run import Run

_LONGEST_PAUSE_S: Final = 60.0
"""A longer wait counts again. So a worker is still killed if a handler blocks its event loop during a pause."""


@dataclass(slots=True)
class _Pause:
    """The waits of one call that are open, and the seconds that it will have left for progress after them."""

    left_s: float
    waits: int = 0


class RunTimeouts:
    """The limits of one worker. Any thread may use it. Without a *board*, nothing is killed."""

    def __init__(self, board: Scoreboard | None = None, kill_after_s: float = 0.0) -> None:
        self._board = board
        self._kill_after_s = kill_after_s
        self._open: dict[Run, list[float]] = {}
        self._pauses: dict[Run, _Pause] = {}
        self._lock = threading.Lock()

    @contextmanager
    def until(self, run: Run, deadline: float) -> Iterator[None]:
        """Have the worker killed if the block outlasts *deadline* (monotonic) by `kill_after`."""
        with self._lock:
            self._open.setdefault(run, []).append(deadline)
            self._tell(run)
        try:
            yield
        finally:
            with self._lock:
                self._open[run].remove(deadline)
                self._tell(run)
                if not self._open[run]:
                    del self._open[run]

    def renew(self, reporting: Run) -> None:
        """Move the deadlines of all runs of a call, because one of them has made progress."""
        with self._lock:
            if reporting.renewal is not None:
                self._allow(reporting, reporting.renewal.seconds)

    def extend(self, run: Run, seconds: float) -> None:
        """Give the call of *run* so many *seconds* more for its next progress, because it has to wait that long."""
        with self._lock:
            pause = self._pauses.get(_first_of_call(run))
            self._allow(run, seconds + (run.deadline - time.monotonic() if pause is None else pause.left_s))

    def paused(self, run: Run) -> AbstractContextManager[None]:
        """A block in which *run* waits for the worker and cannot report progress. Only its `timeout` goes on."""
        return nullcontext() if run.renewal is None else self._pausing(_first_of_call(run))

    @contextmanager
    def _pausing(self, run: Run) -> Iterator[None]:
        with self._lock:
            if (pause := self._pauses.get(run)) is None:
                pause = self._pauses[run] = _Pause(run.deadline - time.monotonic())
                self._allow(run, pause.left_s)
            pause.waits += 1
        try:
            yield
        finally:
            with self._lock:
                pause.waits -= 1
                if not pause.waits:
                    del self._pauses[run]
                    self._allow(run, pause.left_s)

    def _allow(self, member: Run, seconds: float) -> None:
        """Give the call of *member* so many *seconds* for its next progress, from now or from the end of its pause."""
        now, pause = time.monotonic(), self._pauses.get(_first_of_call(member))
        if pause is not None:
            pause.left_s, seconds = seconds, seconds + _LONGEST_PAUSE_S
        for run in member.together or (member,):
            # A handler that was asked to stop must not keep its worker alive by reporting progress.
            if run.renewal is not None and run.stop_reason is None and now < run.deadline:
                run.renewal = run.renewal._replace(paused=pause is not None)
                run.deadline = min(run.renewal.latest, now + seconds)
                self._tell(run)

    def end_renewal(self, run: Run) -> None:
        """Call this before another job gets the entry of *run*: a thread that it has left may still report progress."""
        with self._lock:
            run.renewal = None

    def _tell(self, run: Run) -> None:
        if self._board is None or run.handler is None or run.outcome is not None:  # its entry may be another job's
            return
        first, own = min([run.deadline, *self._open.get(run, ())]), run.handler.own_kill_after
        kill_at = first + (self._kill_after_s if own is None else own)
        self._board.set_deadline(run.entry, 0 if kill_at == math.inf else to_ns(kill_at))


def _first_of_call(run: Run) -> Run:
    return run.together[0] if run.together else run
