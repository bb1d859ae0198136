"""Stops isolated runs that exceed their `max_memory_mb`.

The limit applies to the growth of the run's process since it got its job, plus the memory of its subprocesses. Mapped
files do not count, and neither does what a forked subprocess still shares with the run's process.

Always true: nothing is read while no run has a limit. The closer a run is to its limit, the more often it is checked.

Elsewhere: the container's own limit (memory_pressure.py); the job's outcome (crash_policy.py).
"""

import asyncio
import time
from typing import Final

from supervisor.parent.workers.exit_reasons import OVER_LIMIT
from supervisor.parent.workers.fleet import Fleet
from supervisor.parent.workers.memory_pressure import descendants, next_look_s
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.parent.workers.worker_states import ProcessState
from supervisor.runtime.log import get_logger
from supervisor.runtime.platform.processes import anonymous_bytes, children_by_parent, private_bytes

_MIB: Final = 2**20
_SUBPROCESSES_EVERY_S: Final = 0.25  # finding them reads every process of the container

log = get_logger("memory")


class RunMemoryWatch:
    """The watch over the workers that have a `max_memory_mb`."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._some = asyncio.Event()
        self._children: dict[int, list[int]] = {}
        self._children_at = 0.0
        fleet.on_hand_over.add(lambda worker, _: self._some.set() if worker.max_memory_mb else None)

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self._some.wait()
            self._some.clear()
            while watched := [one for one in self._fleet.living() if one.max_memory_mb]:
                if time.monotonic() - self._children_at > _SUBPROCESSES_EVERY_S:
                    self._children, self._children_at = children_by_parent(), time.monotonic()
                await asyncio.sleep(next_look_s(min(map(self._check, watched))))

    def _check(self, worker: WorkerProcess) -> int:
        """Kill *worker* if it is over its limit. Return how many more bytes it may use."""
        limit, beneath = (worker.max_memory_mb or 0) * _MIB, list(descendants(worker.pid, self._children))
        own = anonymous_bytes(worker.pid) - worker.memory_before_run
        if (grown := own + sum(map(anonymous_bytes, beneath))) > limit:  # the exact figure takes longer to read
            grown = own + sum(map(private_bytes, beneath))
        room = limit - grown
        if room < 0 and worker.state is not ProcessState.KILLED and (started := worker.board.started()):
            worker.over_limit = f"it used {-(-grown // _MIB)} MiB, more than its max_memory_mb={worker.max_memory_mb}"
            worker.caused = OVER_LIMIT  # replaces any earlier reason to exit
            worker.kill(OVER_LIMIT)
            log.error(
                "job.killed",
                job_id=started[0].job_id,
                kind=started[0].kind,
                slot=worker.number,
                pid=worker.pid,
                reason=worker.over_limit,
                did="killed its process; this counts as a failed attempt",
            )
        return room
