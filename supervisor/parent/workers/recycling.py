"""Replaces workers that are past a limit: jobs run, memory grown, age.

    ready --past a limit--> drain --> gone: the next one may be replaced
                              '-- still there after the drain timeout --> killed

Always true: only one worker is replaced at a time, so a service never lacks more than one for this reason. The limits
of jobs and age vary by up to a tenth between workers, so that workers that started together are not replaced together.

A job that outlasts each of its workers would start for ever. So its third interruption in a row uses an attempt, as
does each further one (`move_jobs` in db/schema/functions/060_settle.sql).

Elsewhere: how the next worker starts (fleet.py); limits that make no sense (limit_warnings.py).
"""

import random
import time
from collections.abc import Iterable
from typing import Final, NamedTuple

from supervisor.metrics import metrics
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.parent.workers.worker_states import ProcessState
from supervisor.runtime.clock import remaining
from supervisor.runtime.log import get_logger
from supervisor.runtime.stop_budget import KILL_AFTER_DRAIN_S
from supervisor.settings import Settings

_SPREAD: Final = (0.9, 1.1)

log = get_logger("fleet")


class _Limits(NamedTuple):
    """How long one worker stays. A limit that is not set is infinite."""

    age_s: float
    jobs: float


class Recycling:
    """Decides which worker is replaced next."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._limits: dict[WorkerProcess, _Limits] = {}
        self._leaving: WorkerProcess | None = None
        self._leaves_by = 0.0

    def born(self, worker: WorkerProcess) -> None:
        """Note that a worker was started: its limits count from now on."""
        settings = self._settings
        self._limits[worker] = _Limits(
            (settings.max_age_s or float("inf")) * random.uniform(*_SPREAD),
            (settings.max_jobs or float("inf")) * random.uniform(*_SPREAD),
        )

    def gone(self, worker: WorkerProcess) -> None:
        """Note that a worker has exited."""
        self._limits.pop(worker, None)
        if self._leaving is worker:
            self._leaving = None

    def look(self, ready: Iterable[WorkerProcess]) -> None:
        """Replace one of *ready* that is past a limit. The next one follows only when this one is gone."""
        if self._leaving is not None:
            self._end_if_late(self._leaving)
            return
        now = time.monotonic()
        for worker in ready:
            board = worker.board.read_header()
            limits = self._limits[worker]
            grown_mb = (board.rss - worker.birth_rss) / 2**20
            most_mb = self._settings.max_rss_mb
            if most_mb is not None and grown_mb > most_mb:
                reason = "max_rss"
            elif board.ended >= limits.jobs:
                reason = "max_jobs"
            elif now - worker.born > limits.age_s:
                reason = "max_age"
            else:
                continue
            log.info(
                "worker.recycling",
                slot=worker.number,
                pid=worker.pid,
                reason=reason,
                jobs=board.ended,
                grown_mb=round(grown_mb, 1),
                age_s=round(now - worker.born, 1),
            )
            self._leaving = worker
            self._leaves_by = now + self._settings.drain_timeout_s
            worker.drain(self._leaves_by, "recycle")
            return

    def _end_if_late(self, worker: WorkerProcess) -> None:
        """End a worker that should have left. It does not read its messages if a handler holds its interpreter.

        Otherwise it would keep its jobs for ever, and no other worker could be replaced.
        """
        if worker.state is ProcessState.KILLED or remaining(self._leaves_by + KILL_AFTER_DRAIN_S) > 0:
            return
        running = worker.snapshot().runs_named()
        metrics().errors.labels("recycle").inc()
        log.error(
            "worker.killed",
            slot=worker.number,
            pid=worker.pid,
            **running,
            reason=f"it had to be replaced and had not left {self._settings.drain_timeout_s:g} s later",
            did="killed it; the jobs it ran are queued again, uncharged",
            remedy="give these kinds a timeout, or run code that never returns to Python in a process of its own",
        )
        worker.kill("recycle")
