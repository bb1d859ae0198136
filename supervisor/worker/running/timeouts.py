"""Manages the timeouts that change while a job runs: its own, its `progress_timeout`, and those of its steps.

    job.progress()           --> the run's deadline is extended, unless it has passed
    waiting for the worker   --> the time does not count towards `progress_timeout`
    waiting for a connection --> nor towards `timeout`, up to ten times its length in all
    a step's timeout         --> async: cancelled; synchronous: sees `job.cancelled` (durable/calls/step.py)
    kill_after later         --> if the function is still running, the parent kills the worker

Always true: the scoreboard holds a run's earliest deadline, so it is enforced even if the event loop is blocked.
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
"""Pauses are capped, so that a worker is still killed if a handler blocks its event loop during one."""
_EARLY_TIMER_S: Final = 0.005  # uvloop counts in whole milliseconds
_MOST_EXCUSED: Final = 10
"""How many times its `timeout` a run may wait for connections. By default, up to nine jobs can be ahead of it."""


@dataclass(slots=True)
class _Pause:
    """A paused `progress_timeout`: the seconds that remain on it, and the number of waits in progress."""

    left_s: float
    waits: int = 0


@dataclass(slots=True)
class _Excuse:
    """A paused `timeout`: since when, how far it was provisionally extended, and the number of waits in progress."""

    since: float
    granted_s: float
    waits: int = 0


class RunTimeouts:
    """The timeouts of one worker's runs. Thread-safe. Without a *board*, nothing is killed."""

    def __init__(self, board: Scoreboard | None = None, kill_after_s: float = 0.0) -> None:
        self._board = board
        self._kill_after_s = kill_after_s
        self._open: dict[Run, list[float]] = {}
        self._pauses: dict[Run, _Pause] = {}
        self._excuses: dict[Run, _Excuse] = {}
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
            run.has_step_timeout |= time.monotonic() + _EARLY_TIMER_S >= deadline
            with self._lock:
                self._open[run].remove(deadline)
                self._tell(run)
                if not self._open[run]:
                    del self._open[run]

    def renew(self, reporting: Run) -> None:
        """Extend the deadline of *reporting*, and of the other runs in its batch, after a progress report."""
        with self._lock:
            if reporting.renewal is not None:
                self._allow(reporting, reporting.renewal.seconds)

    def extend(self, run: Run, seconds: float) -> None:
        """Add *seconds* to the progress deadline of *run* and its batch, to cover a wait of that length."""
        with self._lock:
            pause = self._pauses.get(_first_of_call(run))
            self._allow(run, seconds + (run.deadline - time.monotonic() if pause is None else pause.left_s))

    def paused(self, run: Run) -> AbstractContextManager[None]:
        """Suspend `progress_timeout` in a block in which *run* waits for the worker. Its `timeout` keeps running."""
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

    @contextmanager
    def waiting_for_connection(self, member: Run) -> Iterator[None]:
        """Suspend `timeout` and `progress_timeout` in a block in which *member*, or its batch, gets a connection."""
        run = _first_of_call(member)
        with self._lock:
            if (excuse := self._excuses.get(run)) is None:
                now = time.monotonic()
                excuse = self._excuses[run] = _Excuse(now, _excusable_s(run, now))
                self._move_timeout(run, excuse.granted_s, is_provisional=True)
            excuse.waits += 1
        try:
            with self.paused(run):
                yield
        finally:
            with self._lock:
                excuse.waits -= 1
                if not excuse.waits:
                    del self._excuses[run]
                    waited_s = min(excuse.granted_s, time.monotonic() - excuse.since)
                    run.excused_s += waited_s
                    self._move_timeout(run, waited_s - excuse.granted_s, is_provisional=False)

    def _move_timeout(self, first: Run, seconds: float, *, is_provisional: bool) -> None:
        for run in first.together or (first,):
            run.is_excused = is_provisional
            if run.renewal is None:
                run.deadline += seconds
            else:
                latest = run.renewal.latest + seconds
                run.deadline = latest if run.deadline == run.renewal.latest else min(run.deadline, latest)
                run.renewal = run.renewal._replace(latest=latest)
            self._tell(run)

    def _allow(self, member: Run, seconds: float) -> None:
        """Set the progress deadline of *member* and its batch to *seconds* from now, or from the end of a pause."""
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
        """Call this before the run's scoreboard entry is reused, because a leftover thread may still report
        progress.
        """
        with self._lock:
            run.renewal = None

    def _tell(self, run: Run) -> None:
        if self._board is None or run.handler is None or run.outcome is not None:  # the entry may have been reused
            return
        first, own = min([run.deadline, *self._open.get(run, ())]), run.handler.own_kill_after
        kill_at = first + (self._kill_after_s if own is None else own)
        self._board.set_deadline(run.entry, 0 if kill_at == math.inf else to_ns(kill_at))


def _excusable_s(run: Run, now: float) -> float:
    """For how long the `timeout` of *run* may be suspended from *now* on."""
    latest = run.deadline if run.renewal is None else run.renewal.latest
    if run.stop_reason is not None or now >= run.deadline or latest == math.inf:
        return 0.0
    timeout = latest - run.started - run.excused_s
    return max(0.0, min(_LONGEST_PAUSE_S, _MOST_EXCUSED * timeout - run.excused_s))


def _first_of_call(run: Run) -> Run:
    return run.together[0] if run.together else run
