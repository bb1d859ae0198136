"""Kills one worker when the container is about to run out of memory, before the kernel's OOM killer does.

With cgroup v2, Kubernetes sets memory.oom.group, so the kernel kills every process in the container. No process would
be left to report which jobs had started, and all of them would be charged.

    memory in use --near the limit--> kill the worker that has grown most --> this counts as a crash

Subprocesses of a worker's handlers count as part of the worker, and are killed with it. Page cache does not count.

Always true: only one worker is killed at a time, and only if that frees enough memory. The less memory is left, the
more often it is checked. With plenty left, the interval is 250 ms.

Elsewhere: the files (runtime/platform/cgroup.py); which job is charged (crash_policy.py); replacing workers in time
(recycling.py).
"""

import asyncio
import math
import os
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from supervisor.parent.workers.processes.exit_reasons import OUT_OF_MEMORY
from supervisor.parent.workers.processes.worker_process import WorkerProcess
from supervisor.parent.workers.processes.worker_states import ProcessState
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.platform.cgroup import Memory, memory
from supervisor.runtime.platform.processes import children_by_parent, resident_bytes
from supervisor.wire.worker_config import Role

_MIB: Final = 2**20
_SHARE: Final = 1 / 16
_RESERVE: Final = (24 * _MIB, 256 * _MIB)
_FASTEST: Final = 2 * 2**30
"""Bytes per second. Hardly any process fills memory faster."""
_LOOK_S: Final = (0.004, 0.25)
_NO_LIMIT_S: Final = 5.0

log = get_logger("memory")


class MemoryWatch:
    """The watch over the control group's memory.

    Args:
        workers: Returns the workers whose processes exist.
        places: Directories with the control group's files. None means those of this process.
    """

    def __init__(self, workers: Callable[[], Iterable[WorkerProcess]], *, places: Sequence[Path] | None = None) -> None:
        self._workers = workers
        self._places = places
        self._repeats = LogThrottle()
        self._killed_programs: list[int] = []

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            pause = self.look()
            await asyncio.sleep(pause)

    def look(self) -> float:
        """Kill a worker if memory is running out. Returns the seconds until the next check."""
        found = memory(self._places)
        if found is None:
            return _NO_LIMIT_S
        room = _room(found)
        if room <= 0:
            self._relieve()
        else:
            self._killed_programs = []
        return next_look_s(room)

    def _relieve(self) -> None:
        """Kill the worker that has grown most, unless processes that are already exiting may free enough memory."""
        started = children_by_parent()
        living = {pid for children in started.values() for pid in children}
        workers = list(self._workers())
        programs = [pid for pid in self._killed_programs if pid in living]
        ending = sum(map(resident_bytes, programs))
        grown: list[tuple[int, WorkerProcess, list[int]]] = []
        for worker in workers:
            beneath = descendants(worker.pid, started)
            size = sum(resident_bytes(pid) for pid in (worker.pid, *beneath))
            if worker.state is ProcessState.KILLED:
                ending += size
            elif worker.birth_rss:
                grown.append((size - worker.birth_rss, worker, beneath))
        if not all(resident_bytes(pid) for pid in (*programs, *(worker.pid for worker in workers))):
            return  # a process is exiting: the cgroup still counts its memory, but its size is no longer shown
        found = memory(self._places)  # again, because reading all processes has taken a while
        if found is None or (missing := -_room(found) - ending) <= 0:
            return
        grown.sort(key=lambda candidate: candidate[0])
        if not grown or grown[-1][0] < missing:
            self._repeats.tell(
                log.warning,
                "memory.short",
                used_mb=found.used // _MIB,
                limit_mb=found.limit // _MIB,
                reason="the container's memory is nearly used up, and ending a worker would not free enough",
                remedy="raise the container's memory limit, or lower SUPERVISOR_PROCESSES",
            )
            return
        most, worker, self._killed_programs = grown[-1]
        running = worker.snapshot().runs_named()
        worker.caused = OUT_OF_MEMORY  # replaces any earlier reason to exit
        worker.kill(OUT_OF_MEMORY)
        for pid in self._killed_programs:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        log.error(
            "worker.killed",
            slot=worker.number,
            pid=worker.pid,
            **running,
            grown_mb=most // _MIB,
            used_mb=found.used // _MIB,
            limit_mb=found.limit // _MIB,
            reason="the container's memory was nearly used up, and this worker had grown most",
            did="killed it before the kernel could kill the whole container; this counts as a crash",
            remedy="raise the container's memory limit, or give every isolated handler a max_memory_mb that fits in it"
            if worker.role is Role.ISOLATED
            else "raise the container's memory limit, lower SUPERVISOR_CONCURRENCY, or set SUPERVISOR_MAX_RSS_MB",
        )


def next_look_s(room: float) -> float:
    """Return the seconds until memory must be checked again, if *room* more bytes may be used."""
    soonest, latest = _LOOK_S
    return min(latest, max(soonest, room / _FASTEST))


def free_bytes() -> float:
    """Return how many more bytes this container may use before a worker is killed. Infinite without a limit."""
    return math.inf if (found := memory()) is None else _room(found)


def _room(found: Memory) -> float:
    """Return how many more bytes may be used before a worker is killed."""
    least, most = _RESERVE
    return found.limit - min(max(least, found.limit * _SHARE), most, found.limit / 4) - found.used


def descendants(pid: int, started: dict[int, list[int]]) -> list[int]:
    """Return all descendants of a process."""
    return [descendant for child in started.get(pid, ()) for descendant in (child, *descendants(child, started))]
