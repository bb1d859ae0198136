"""Stops isolated runs that exceed their `max_memory_mb`.

Always true: nothing is read while no run has a limit. The closer a run is to its limit, the more often it is checked.

Elsewhere: what counts (memory_meter.py); the container's own limit (memory_pressure.py); the job's outcome
(crash_policy.py).
"""

import asyncio
import time
from typing import Final

from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.processes import children_by_parent
from supervisor.service.parent.workers.processes.exit_reasons import OVER_MEMORY_LIMIT
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.parent.workers.watchdogs.memory_meter import SURVEY_EVERY_S
from supervisor.service.parent.workers.watchdogs.memory_pressure import descendants, next_check_s

_MIB: Final = 2**20
_SINGLE_JOB_LOG_FIELDS: Final = {"did": "killed its process; this counts as a failed attempt"}
_BATCH_LOG_FIELDS: Final = {
    "did": "killed its process; each job of the batch runs alone next, but those with max_attempts=1 are dead",
    "remedy": "if they all succeed alone, lower batch or raise max_memory_mb",
}

log = get_logger("memory")


class RunMemoryWatch:
    """The watch over the workers that have a `max_memory_mb`."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._limited_run_began = asyncio.Event()
        self._surveyed_at = 0.0
        self._copying_kinds: set[str] = set()
        fleet.on_hand_over.add(lambda worker, _: self._limited_run_began.set() if worker.memory.limit_mb else None)

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self._limited_run_began.wait()
            self._limited_run_began.clear()
            while watched := [worker for worker in self._fleet.live_workers() if worker.memory.limit_mb]:
                if time.monotonic() - self._surveyed_at > SURVEY_EVERY_S:
                    children = children_by_parent()
                    for worker in watched:
                        worker.memory.survey(descendants(worker.pid, children))
                        self._warn_of_copies(worker)
                    self._surveyed_at = time.monotonic()
                await asyncio.sleep(next_check_s(min(map(self._check, watched))))

    def _warn_of_copies(self, worker: WorkerProcess) -> None:
        if (copied_mb := worker.memory.copied_bytes // _MIB) <= (worker.memory.limit_mb or 0):
            return
        for kind in {entry.kind for entry in worker.board.started()} - self._copying_kinds:
            self._copying_kinds.add(kind)
            log.warning(
                "isolated.memory_copied",
                kind=kind,
                reason=f"its process has copied at least {copied_mb} MiB of data that was loaded at import time, "
                "which max_memory_mb does not count",
                remedy="allow for one copy in each process, and limit their number with max_processes",
            )

    def _check(self, worker: WorkerProcess) -> int:
        """Kill *worker* if it is over its limit. Return how many more bytes it may use."""
        limit = (worker.memory.limit_mb or 0) * _MIB
        if (used_bytes := worker.memory.used_bytes()) > limit and worker.state is not ProcessState.KILLED:
            worker.memory.survey(descendants(worker.pid, children_by_parent()))  # the last survey may be out of date
            used_bytes = worker.memory.used_bytes()
        room = limit - used_bytes
        if room < 0 and worker.state is not ProcessState.KILLED and (started := worker.board.started()):
            worker.memory_limit_error = (
                f"it used {-(-used_bytes // _MIB)} MiB, more than its max_memory_mb={worker.memory.limit_mb}"
            )
            worker.stop_reason = OVER_MEMORY_LIMIT  # replaces any earlier reason to exit
            worker.kill(OVER_MEMORY_LIMIT)
            log.error(
                "job.killed",
                job_id=started[0].job_id,
                kind=started[0].kind,
                slot=worker.number,
                pid=worker.pid,
                reason=worker.memory_limit_error,
                **(_SINGLE_JOB_LOG_FIELDS if len(started) == 1 else _BATCH_LOG_FIELDS),
            )
        return room
