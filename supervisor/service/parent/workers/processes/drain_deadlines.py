"""Decides when a shutdown kills each worker.

    the drain deadline passes --it runs no unrepeatable job--> killed after KILL_AFTER_DRAIN_S
                              '--it runs one--> its deadline moves, until AFTER_UNREPEATABLE_S after the last such job

Always true: only `hurry` lets a shutdown interrupt an unrepeatable job.

Elsewhere: the worker's side (service/worker/lifecycle/drain.py); the loop that calls this (fleet.py).
"""

import time
from collections.abc import Iterable

from supervisor.core.runtime.clock import remaining
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.stop_budget import AFTER_UNREPEATABLE_S, KILL_AFTER_DRAIN_S
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.scoreboard_layout import MAX_LOGGED_IDS

log = get_logger("fleet")


class DrainDeadlines:
    """The deadlines of one shutdown, in monotonic seconds."""

    def __init__(self) -> None:
        self.common = float("inf")
        """When the repeatable jobs must have ended."""
        self.is_hurried = False
        """Whether the common deadline applies to all jobs."""
        self._extended: dict[WorkerProcess, float] = {}

    def hurry(self) -> None:
        """Stop waiting for any job."""
        if not self.is_hurried:
            self.is_hurried = True
            self.common = time.monotonic() if self._extended else min(self.common, time.monotonic())
            self._extended.clear()

    def last(self) -> float:
        """Return the latest deadline of any worker."""
        return max([self.common, *self._extended.values()])

    @property
    def is_extended(self) -> bool:
        """Whether a worker still has time because of an unrepeatable job."""
        return bool(self._extended) and remaining(self.last()) > 0

    def overdue(self, workers: Iterable[WorkerProcess]) -> list[WorkerProcess]:
        """Move the deadlines of those *workers* that run unrepeatable jobs, and return those that must be killed."""
        if remaining(self.common) > 0:
            return []
        unkilled = [worker for worker in workers if worker.state is not ProcessState.KILLED]
        for worker in () if self.is_hurried else unkilled:
            if job_ids := worker.unrepeatable_jobs():
                self._extend(worker, job_ids)
        return [
            worker
            for worker in unkilled
            if remaining(self._extended.get(worker, self.common) + KILL_AFTER_DRAIN_S) <= 0
        ]

    def _extend(self, worker: WorkerProcess, job_ids: list[int]) -> None:
        if worker not in self._extended:
            log.warning(
                "drain.waiting",
                slot=worker.number,
                job_ids=sorted(job_ids)[:MAX_LOGGED_IDS],
                reason="the drain timeout has passed, but these jobs cannot be repeated",
                did="waiting until they end, or the platform kills the supervisor",
                remedy="to interrupt them, which makes them dead, send SIGINT (Ctrl-C) twice",
            )
        self._extended[worker] = time.monotonic() + AFTER_UNREPEATABLE_S
