"""Checks the limits of this worker between jobs, and asks the parent to recycle it when it has reached one.

    SUPERVISOR_MAX_JOBS, a framework's limit of tasks    counted at each start, so no job starts beyond the limit
    a framework's memory limit, SUPERVISOR_MAX_RSS_MB    checked after each task
    a task was interrupted                               the exception may have left the process in any state
    only threads that outlived their attempts are left   the end of the process stops them (running/call_ends.py)

A worker that has reached a limit claims nothing more, and asks to be recycled when its last job has ended. If that
leaves slots idle for longer than a tick, the parent starts its replacement early (main.py sends Retiring).

Elsewhere: the age of a worker, growth during a job, and the recycling itself (parent/workers/watchdogs/recycling.py).
"""

import sys
from collections.abc import Callable, Mapping
from typing import Final

from supervisor.core.model.handler import Handler
from supervisor.core.runtime.platform.this_process import peak_resident_bytes, resident_bytes
from supervisor.core.settings import Settings
from supervisor.service.worker.state.run import Run

_UNLIMITED: Final = sys.maxsize


class WorkerLimits:
    """The limits of one worker.

    Args:
        stop_claiming: Called once, when a limit is reached.
        recycle: Called once, with the name of the limit, when the parent should recycle the worker.
    """

    def __init__(
        self,
        settings: Settings,
        handlers: Mapping[str, Handler[...]],
        *,
        stop_claiming: Callable[[], None],
        recycle: Callable[[str], None],
    ) -> None:
        rules = [handler.task_rules for handler in handlers.values() if handler.task_rules is not None]
        self.has_any = bool(rules or settings.max_jobs)
        """Whether there is anything to check."""
        self.initial_rss = 0
        self._max_growth = settings.max_rss_mb and settings.max_rss_mb * 2**20
        self._jobs_left = settings.max_jobs or _UNLIMITED
        self._tasks_left = min((task_rules.max_per_worker or _UNLIMITED for task_rules in rules), default=_UNLIMITED)
        self._stop_claiming = stop_claiming
        self._recycle = recycle
        self.reached: str | None = None
        """The name of the limit that the worker has reached."""
        self._recycling_requested = False

    @property
    def starts_left(self) -> int:
        """How many more jobs this worker may start, whatever their kinds are."""
        return min(self._jobs_left, self._tasks_left)

    def started(self, handler: Handler[...]) -> None:
        """Count the start of a job."""
        self._jobs_left -= 1
        self._tasks_left -= handler.task_rules is not None
        if self._tasks_left <= 0:
            self.mark_reached("max_tasks")
        elif self._jobs_left <= 0:
            self.mark_reached("max_jobs")

    def ended(self, run: Run, running: int) -> None:
        """Check the limits after *run*, before the next job starts. *running* other jobs still run."""
        if (rules := run.task_rules) is not None:
            if rules.was_interrupted():
                self.mark_reached("interrupted")
            elif rules.max_peak_bytes and peak_resident_bytes() > rules.max_peak_bytes:
                self.mark_reached("max_memory")
            elif self._max_growth and self._growth() > self._max_growth:
                self.mark_reached("max_rss")
        if not running:
            self._request_recycling()

    def tick(self, running: int) -> None:
        """Ask to be recycled if the last job was released or lost, so that `ended` was not called for it."""
        if not running:
            self._request_recycling()

    def _growth(self) -> int:
        try:
            return resident_bytes() - self.initial_rss
        except OSError:  # no file descriptor is left; the worker's next tick replaces it for that
            return 0

    def mark_reached(self, limit: str) -> None:
        """Start no more jobs, because of *limit*."""
        if self.reached is None:
            self.reached = limit
            self._stop_claiming()

    def _request_recycling(self) -> None:
        if self.reached is not None and not self._recycling_requested:
            self._recycling_requested = True
            self._recycle(self.reached)
