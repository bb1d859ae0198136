"""Kills one worker when the container is about to run out of memory, before the kernel's OOM killer does.

With cgroup v2, Kubernetes sets memory.oom.group, so the kernel kills every process in the container. No process would
be left to report which jobs had started, and all of them would be charged.

    memory in use --near the limit--> kill the worker that has grown most --> this counts as a crash

Subprocesses of a worker's handlers count as part of the worker, and are killed with it. Page cache does not count.

Always true: only one worker is killed at a time, and only if that frees enough memory. The less memory is left, the
more often it is checked. With plenty left, the interval is 250 ms.

Elsewhere: the files (core/runtime/platform/cgroup.py); which job is charged (crash_policy.py); replacing workers in
time (recycling.py).
"""

import asyncio
import math
import os
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.platform.cgroup import Memory, memory
from supervisor.core.runtime.platform.processes import children_by_parent, resident_bytes
from supervisor.service.parent.workers.processes.exit_reasons import OUT_OF_MEMORY
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.worker_config import Role

_MIB: Final = 2**20
_RESERVE_SHARE: Final = 1 / 16
_RESERVE_RANGE_BYTES: Final = (24 * _MIB, 256 * _MIB)
_MAX_GROWTH_RATE: Final = 2 * 2**30
"""Bytes per second. Hardly any process fills memory faster."""
_INTERVAL_RANGE_S: Final = (0.004, 0.25)
_NO_LIMIT_INTERVAL_S: Final = 5.0

log = get_logger("memory")


class MemoryWatch:
    """The watch over the control group's memory.

    Args:
        workers: Returns the workers whose processes exist.
        cgroup_dirs: Directories with the control group's files. None means those of this process.
    """

    def __init__(
        self, workers: Callable[[], Iterable[WorkerProcess]], *, cgroup_dirs: Sequence[Path] | None = None
    ) -> None:
        self._workers = workers
        self._cgroup_dirs = cgroup_dirs
        self._log_throttle = LogThrottle()
        self._killed_subprocesses: list[int] = []

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            pause = self.check()
            await asyncio.sleep(pause)

    def check(self) -> float:
        """Kill a worker if memory is running out. Returns the seconds until the next check."""
        usage = memory(self._cgroup_dirs)
        if usage is None:
            return _NO_LIMIT_INTERVAL_S
        room = _headroom_bytes(usage)
        if room <= 0:
            self._kill_most_grown()
        else:
            self._killed_subprocesses = []
        return next_check_s(room)

    def _kill_most_grown(self) -> None:
        """Kill the worker that has grown most, unless processes that are already exiting may free enough memory."""
        children_of = children_by_parent()
        live_pids = {pid for children in children_of.values() for pid in children}
        workers = list(self._workers())
        dying_pids = [pid for pid in self._killed_subprocesses if pid in live_pids]
        dying_bytes = sum(map(resident_bytes, dying_pids))
        candidates: list[tuple[int, WorkerProcess, list[int]]] = []
        for worker in workers:
            subprocesses = descendants(worker.pid, children_of)
            size = sum(resident_bytes(pid) for pid in (worker.pid, *subprocesses))
            if worker.state is ProcessState.KILLED:
                dying_bytes += size
            elif worker.initial_rss:
                candidates.append((size - worker.initial_rss, worker, subprocesses))
        if not all(resident_bytes(pid) for pid in (*dying_pids, *(worker.pid for worker in workers))):
            return  # a process is exiting: the cgroup still counts its memory, but its size is no longer shown
        usage = memory(self._cgroup_dirs)  # again, because reading all processes has taken a while
        if usage is None or (missing_bytes := -_headroom_bytes(usage) - dying_bytes) <= 0:
            return
        candidates.sort(key=lambda candidate: candidate[0])
        if not candidates or candidates[-1][0] < missing_bytes:
            self._log_throttle.emit(
                log.warning,
                "memory.short",
                used_mb=usage.used // _MIB,
                limit_mb=usage.limit // _MIB,
                reason="the container's memory is nearly used up, and ending a worker would not free enough",
                remedy="raise the container's memory limit, or lower SUPERVISOR_PROCESSES",
            )
            return
        grown_bytes, worker, self._killed_subprocesses = candidates[-1]
        job_fields = worker.snapshot().running_jobs_fields()
        worker.stop_reason = OUT_OF_MEMORY  # replaces any earlier reason to exit
        worker.kill(OUT_OF_MEMORY)
        for pid in self._killed_subprocesses:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        log.error(
            "worker.killed",
            slot=worker.number,
            pid=worker.pid,
            **job_fields,
            grown_mb=grown_bytes // _MIB,
            used_mb=usage.used // _MIB,
            limit_mb=usage.limit // _MIB,
            reason="the container's memory was nearly used up, and this worker had grown most",
            did="killed it before the kernel could kill the whole container; this counts as a crash",
            remedy="raise the container's memory limit, or give every isolated handler a max_memory_mb that fits in it"
            if worker.role is Role.ISOLATED
            else "raise the container's memory limit, lower SUPERVISOR_CONCURRENCY, or set SUPERVISOR_MAX_RSS_MB",
        )


def next_check_s(room: float) -> float:
    """Return the seconds until memory must be checked again, if *room* more bytes may be used."""
    min_s, max_s = _INTERVAL_RANGE_S
    return min(max_s, max(min_s, room / _MAX_GROWTH_RATE))


def free_bytes() -> float:
    """Return how many more bytes this container may use before a worker is killed. Infinite without a limit."""
    return math.inf if (usage := memory()) is None else _headroom_bytes(usage)


def _headroom_bytes(usage: Memory) -> float:
    """Return how many more bytes may be used before a worker is killed."""
    min_reserve, max_reserve = _RESERVE_RANGE_BYTES
    return usage.limit - min(max(min_reserve, usage.limit * _RESERVE_SHARE), max_reserve, usage.limit / 4) - usage.used


def descendants(pid: int, children_of: dict[int, list[int]]) -> list[int]:
    """Return all descendants of a process."""
    return [
        descendant for child in children_of.get(pid, ()) for descendant in (child, *descendants(child, children_of))
    ]
