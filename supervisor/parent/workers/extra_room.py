"""Measures what a supervisor can spare for extra workers, and pauses their starts after one has failed.

Always true: a pause is logged once, until an extra worker has started again.

Elsewhere: the rules that use these figures (extra_policy.py).
"""

import math
import time
from collections.abc import Callable
from typing import Final

from supervisor.parent.workers.extra_policy import CONNECTIONS, Headroom
from supervisor.parent.workers.fleet import Fleet
from supervisor.parent.workers.memory_pressure import free_bytes
from supervisor.runtime.log import get_logger
from supervisor.runtime.pauses import Pauses
from supervisor.runtime.platform.processes import resident_bytes
from supervisor.settings import Settings
from supervisor.wire.worker_config import Role

_MIB: Final = 2**20
_OWN_BYTES: Final = 32 * _MIB  # the pages that a fork soon copies, and a margin for its job
_PARENT_CONNECTIONS: Final = 7
_WORKER_CONNECTIONS: Final = 3  # in addition to its pool
_MEASURED_FOR_S: Final = 0.05  # reading the container's memory for each call would cost more than its hand-over
_HOOK_PAUSE_S: Final = (60.0, 3600.0)
_OTHER_PAUSE_S: Final = (1.0, 30.0)

log = get_logger("fleet")


class ExtraRoom:
    """The room for extra workers. *parent_connections* returns how many connections the parent has open."""

    def __init__(self, settings: Settings, fleet: Fleet, parent_connections: Callable[[], int]) -> None:
        self._settings = settings
        self.limit = settings.extra_workers
        """The maximum number of automatic extra workers."""
        self._fleet = fleet
        self._parent_connections = parent_connections
        self._pauses = {True: Pauses(*_HOOK_PAUSE_S), False: Pauses(*_OTHER_PAUSE_S)}
        self._paused_until = 0.0
        self._lasting = False
        self._has_logged = False
        self._free_bytes = math.inf
        self._measured_at = 0.0

    @property
    def paused(self) -> bool:
        """Whether no extra worker is started at present, because the last one has failed."""
        return time.monotonic() < self._paused_until

    @property
    def impossible(self) -> bool:
        """Whether the pause is due to the application's own code, so that waiting is unlikely to help."""
        return self._lasting and self.paused

    def started(self) -> None:
        """Note that an extra worker is ready."""
        self._has_logged = False
        for pauses in self._pauses.values():
            pauses.reset()

    def failed(self, reason: str, *, lasting: bool) -> None:
        """Pause, because an extra worker could not start. It is *lasting* if the application's own code has failed."""
        if self.paused and self._lasting >= lasting:
            return  # several were started at once
        self._lasting, self._paused_until = lasting, time.monotonic() + self._pauses[lasting].next_s()
        if not self._has_logged:
            self._has_logged = True
            log.warning(
                "extra_workers.unavailable",
                reason=f"an extra worker could not start: {reason}",
                did="running all jobs in the regular workers, even those with isolated=True, and trying again later"
                if lasting
                else "continuing without extra workers, and trying again shortly; jobs with isolated=True wait",
                remedy="make start hooks work in any number of processes; for example, do not bind a fixed port"
                if lasting
                else "check the server's max_connections, and the limits on memory, processes and file descriptors",
            )

    def spare(self) -> Headroom:
        """What is left for automatic extra workers."""
        settings, fleet = self._settings, self._fleet
        automatic = [role for role in fleet.extra_roles() if role is not Role.ISOLATED]
        pool = settings.concurrency if settings.pool_size == "auto" else settings.pool_size
        each = _WORKER_CONNECTIONS + max(pool, settings.least_pool_size)
        # Regular workers that are starting, and extra workers, count with what they are about to open.
        used = self._parent_connections() + settings.processes + CONNECTIONS * len(automatic)
        for worker in fleet.living():
            opened = min(each, worker.board.connections)  # one with more uses two pools, which the formula counts twice
            if worker.role is not Role.ISOLATED:
                used += max(0, opened - (1 if worker.role is Role.REGULAR else CONNECTIONS))
        allowed = _PARENT_CONNECTIONS + settings.processes * each
        return Headroom(self.limit - len(automatic), allowed - used, self.memory())

    def memory(self, growth_mb: int = 0) -> float:
        """For how many more workers the container has memory, if each also grows by *growth_mb*."""
        if (now := time.monotonic()) - self._measured_at > _MEASURED_FOR_S:
            self._free_bytes, self._measured_at = free_bytes(), now
        if (free := self._free_bytes) == math.inf:
            return free
        fleet = self._fleet
        shared = resident_bytes(pid) if (pid := fleet.spawner_pid) else 0
        at_start = max((worker.birth_rss - shared for worker in fleet.living()), default=0)
        return free / (max(0, at_start) + _OWN_BYTES + growth_mb * _MIB) - fleet.starting
