"""Finds out what keeps a worker from running more jobs, for the dashboard and for the warning `pool.exhausted`."""

import time
from collections import deque
from typing import Final

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.model.bottleneck import Bottleneck
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.service.worker.pacing.connections import LONG_WAIT_S
from supervisor.service.worker.pacing.pacer import Pacer
from supervisor.service.worker.state.worker_jobs import WorkerJobs

_REMEMBERED_TICKS: Final = 20
_WARN_AFTER_TICKS: Final = 4

log = get_logger("worker")


class BottleneckWatch:
    """The recent bottlenecks of one worker."""

    def __init__(self, jobs: WorkerJobs, pacer: Pacer, pools: HandlerPools) -> None:
        self._jobs = jobs
        self._pacer = pacer
        self._pools = pools
        self._recent: deque[Bottleneck] = deque(maxlen=_REMEMBERED_TICKS)
        self._log_throttle = LogThrottle(60.0)

    def tick(self) -> Bottleneck:
        """Check the worker, and return what has limited it most often in the last five seconds."""
        bottleneck = self._current()
        self._recent.append(bottleneck)
        is_pool = bottleneck in (Bottleneck.CONNECTIONS, Bottleneck.SERVER_CONNECTIONS)
        if reason := self._pools.connect_error:
            self._log_throttle.emit(log.warning, "pool.unavailable", reason=reason, did="trying again")
        elif is_pool and self._recent.count(bottleneck) >= _WARN_AFTER_TICKS:
            self._warn_of_long_waits()
        return max(Bottleneck, key=self._recent.count)

    def is_interpreter_busy(self) -> bool:
        """Whether the latest measurement has found the interpreter used up."""
        return self._pacer.interpreter.is_busy or self._pacer.meter.is_saturated

    def _warn_of_long_waits(self) -> None:
        kinds = set(self._pacer.connections.limits)
        action = "left further jobs of these kinds in the queue, and their slots to other kinds"
        if not kinds:
            cutoff = time.monotonic() - LONG_WAIT_S
            action = "let them wait in their slots" + ("" if self._pacer.is_on else ", because pacing is off")
            kinds = {run.job.kind for run, since in self._pools.waiters() if run is not None and since <= cutoff}
        if kinds:
            self._log_throttle.emit(
                log.warning,
                "pool.exhausted",
                kinds=sorted(kinds),
                reason="jobs are waiting for a connection, because handlers are using all of this worker's pool",
                did=action,
                remedy=self._pools.remedy,
            )

    def _current(self) -> Bottleneck:
        if self._pools.waiters():
            return Bottleneck.SERVER_CONNECTIONS if self._pools.is_auto_sized else Bottleneck.CONNECTIONS
        if self.is_interpreter_busy():
            return Bottleneck.PROCESSOR
        if self._jobs.slots_used >= self._jobs.slots:
            return Bottleneck.MAIN_THREAD if self._jobs.main_thread_mode else Bottleneck.SLOTS
        return Bottleneck.NONE
