"""Measures what a supervisor can spare for extra workers.

Elsewhere: the rules that use these figures (extra_policy.py).
"""

import math
import time
from collections.abc import Callable, Iterable
from typing import Final

from supervisor.core.runtime.platform.cgroup import usable_cpus
from supervisor.core.runtime.platform.processes import resident_bytes
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.isolation.extra_failures import ExtraFailures
from supervisor.service.parent.workers.isolation.extra_policy import CONNECTIONS, Headroom, shortage
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.watchdogs.memory_pressure import free_bytes
from supervisor.service.wire.worker_config import Role

_MIB: Final = 2**20
_WORKER_OVERHEAD_BYTES: Final = 32 * _MIB  # the pages that a fork soon copies, and a margin for its job
_PARENT_CONNECTIONS: Final = 7
_WORKER_CONNECTIONS: Final = 3  # in addition to its pool
_NO_LIMIT_FOR_S: Final = 5.0  # a limit is rarely added to a running container


class ExtraRoom:
    """The room for extra workers. *parent_connections* returns how many connections the parent has open."""

    def __init__(self, settings: Settings, fleet: Fleet, parent_connections: Callable[[], int]) -> None:
        self._settings = settings
        self._fleet = fleet
        self._parent_connections = parent_connections
        self.failures = ExtraFailures()
        self.cores = usable_cpus()
        self._free_bytes = math.inf
        self._measured_at = 0.0
        fleet.on_ready.add(lambda *_: self.failures.note_regular_worker_started())
        fleet.on_extra_ready.add(lambda _: self.failures.started(regular_are_ready=self._regular_are_ready()))
        fleet.on_extra_failed.add(
            lambda reason, in_application: self.failures.failed(
                reason, in_application=in_application, regular_are_ready=self._regular_are_ready()
            )
        )

    def _regular_are_ready(self) -> bool:
        return len(self._fleet.ready()) == self._settings.processes

    def shortage(self, *, is_first: bool) -> str | None:
        """Why no automatic extra worker may start now, or None if one may."""
        if self.failures.paused:
            return "the last one could not start"
        return shortage(self.headroom(), is_first=is_first)

    def starts_left(self) -> int:
        """How many more extra workers may begin to start now. Regular workers that are starting leave them one core."""
        starting = self._fleet.starting_roles()
        regular = starting.count(Role.REGULAR)
        loading = sum(worker.in_lazy_hook and worker.role is not Role.REGULAR for worker in self._fleet.live_workers())
        return max(1, self.cores - regular) - (len(starting) - regular - loading)

    def headroom(self) -> Headroom:
        """What is left for automatic extra workers."""
        settings, fleet = self._settings, self._fleet
        automatic = [role for role in fleet.extra_roles() if role is not Role.ISOLATED]
        pool_size = settings.concurrency if settings.pool_size == "auto" else settings.pool_size
        per_worker = _WORKER_CONNECTIONS + max(pool_size, settings.least_pool_size)
        # Regular workers that are starting, and extra workers, count with what they are about to open.
        used = self._parent_connections() + settings.processes + CONNECTIONS * len(automatic)
        for worker in fleet.live_workers():
            # One with more uses two pools, which the formula counts twice.
            opened = min(per_worker, worker.board.connections)
            if worker.role is not Role.ISOLATED:
                used += max(0, opened - (1 if worker.role is Role.REGULAR else CONNECTIONS))
        allowed = _PARENT_CONNECTIONS + settings.processes * per_worker
        headroom = Headroom(self.limit - len(automatic), allowed - used, self.free_bytes())
        if headroom.memory == math.inf:
            return headroom
        size = self.worker_bytes()
        return headroom._replace(memory=headroom.memory / size, reserved=self.reserved_bytes() / size)

    def isolated_would_free_enough(self) -> bool:
        """Whether an automatic worker would have memory if there were no isolated processes."""
        isolated = [worker for worker in self._fleet.live_workers() if worker.role is Role.ISOLATED]
        freed = sum(self.worker_bytes([worker]) + max(0.0, worker.rss_growth_mb) * _MIB for worker in isolated)
        return bool(isolated) and self.free_bytes() + freed >= self.worker_bytes()

    @property
    def limit(self) -> int:
        """The maximum number of automatic extra workers."""
        return self._settings.extra_workers

    @property
    def has_memory_limit(self) -> bool:
        """Whether the container had a memory limit at the last call of `free_bytes`."""
        return self._free_bytes < math.inf

    def free_bytes(self) -> float:
        """The container's free memory, less what starting workers will take. Infinite without a limit."""
        if self.has_memory_limit or time.monotonic() - self._measured_at > _NO_LIMIT_FOR_S:
            self._free_bytes, self._measured_at = free_bytes(), time.monotonic()
        starting = self._fleet.starting if self.has_memory_limit else 0
        return self._free_bytes - (starting and starting * self.worker_bytes())

    def reserved_bytes(self) -> int:
        """How much more memory the running isolated jobs may take."""
        return sum(worker.memory.unused_bytes() for worker in self._fleet.live_workers())

    def worker_bytes(self, samples: Iterable[WorkerProcess] = ()) -> int:
        """The memory that a new worker takes, if it is like the *samples* or the regular ones."""
        fleet = self._fleet
        shared_bytes = resident_bytes(pid) if (pid := fleet.spawner_pid) else 0
        return (
            max([0, *(worker.initial_rss - shared_bytes for worker in samples or fleet.ready())])
            + _WORKER_OVERHEAD_BYTES
        )
