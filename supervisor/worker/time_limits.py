"""The time limits that change while a job runs: those of its steps, and the one that progress renews.

    job.progress()   --> the run's deadline moves, unless it has passed
    a step's limit   --> an async function is cancelled; a plain one sees `job.cancelled` (durable/calls/step.py)
    kill_after later --> the function still runs: the parent kills the worker, as after the job's own timeout

Always true: the scoreboard has the earliest of a run's limits, so a function that blocks the event loop is ended too.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from supervisor.runtime.clock import to_ns
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.run import Run


class RunLimits:
    """The limits of one worker. Any thread may use it. Without a *board*, nothing is killed."""

    def __init__(self, board: Scoreboard | None = None, kill_after_s: float = 0.0) -> None:
        self._board = board
        self._kill_after_s = kill_after_s
        self._open: dict[Run, list[float]] = {}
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
            now = time.monotonic()
            for run in reporting.together or (reporting,):
                # A handler that was asked to stop must not keep its worker alive by reporting progress.
                if run.renewal is not None and run.stop_reason is None and now < run.deadline:
                    run.deadline = min(run.renewal.latest, now + run.renewal.seconds)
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
