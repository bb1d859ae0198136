"""Notices that a timeout has passed while another job may have frozen the worker, which has since come back.

Such a run is stopped without a charge, and its job runs alone next.

Elsewhere: a worker that stays frozen (parent/workers/watchdogs/timeout_watchdog.py).
"""

import time
from collections.abc import Callable, Mapping
from typing import Final

from supervisor.worker.run import Run, RunKey

_FROZEN_S: Final = 1.5  # without a tick; the parent calls a worker blocked after the same time


class FreezeWatch:
    """The freezes of a worker with these *running* jobs. *ended_at* returns when its last run has ended."""

    def __init__(self, running: Mapping[RunKey, Run], ended_at: Callable[[], float]) -> None:
        self._running = running
        self._ended_at = ended_at
        self._ticked_at = time.monotonic()
        self._last = (0.0, 0.0)  # from and until when the worker was last frozen

    def tick(self) -> None:
        """Note that the event loop runs. This need not be called while no job does."""
        before, self._ticked_at = self._ticked_at, time.monotonic()
        if self._ticked_at - before > _FROZEN_S:
            self._last = before, self._ticked_at

    def excuses(self, run: Run) -> bool:
        """Whether another job may have made *run* miss its deadline. A protected run cannot be repeated to find out."""
        self.tick()
        since, until = max(self._last[0], run.started), self._last[1]
        had_company = len(self._running) > len(run.together or (run,)) or self._ended_at() > since
        return until - since > _FROZEN_S and run.deadline <= until and had_company and not run.protected
