"""Checks the child processes twice a second: updates gauges, recycles workers, reaps zombies, and records health.

    the event loop of at least one ready worker runs                  part "workers"
    the database answers at least one of those workers                part "claims"
    leases are renewed about as often as planned                      part "renew"
    notifications arrive, unless they are switched off                part "listen"
    the dashboard, the relay and the consumer have a process          parts of these names

Always true: it sends no request to any process. It only reads the scoreboards and the parent's own state.

Elsewhere: tasks that query the database record their own health (service/parent/periodic.py).
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import dropped_lines
from supervisor.core.runtime.platform import process_tags
from supervisor.core.runtime.platform.processes import reap_orphans
from supervisor.service.parent.common import Common
from supervisor.service.parent.health import Degraded
from supervisor.service.parent.workers.processes.celery_companion import CompanionProcess
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.side_process import SideProcess
from supervisor.service.parent.workers.recovery.leases import Leases

_EVERY_S: Final = 0.5
_STALE_S: Final = 2.0  # an event loop that has not run for this long counts as stalled


class Housekeeping:
    """The periodic check of the child processes. *on_idle* is called while any worker is hungry, and *on_check*
    at each check.
    """

    def __init__(
        self,
        common: Common,
        *,
        fleet: Fleet,
        side_processes: Sequence[SideProcess],
        companion: CompanionProcess,
        leases: Leases,
        on_idle: Callable[[], None],
        on_check: Callable[[], None],
    ) -> None:
        self._common = common
        self._fleet = fleet
        self._side_processes = side_processes
        self._companion = companion
        self._leases = leases
        self._on_idle = on_idle
        self._on_check = on_check
        self._last_tick_at = time.monotonic()
        self._dropped_lines = 0

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            self._check()
            wake_at = time.monotonic() + _EVERY_S
            await asyncio.sleep(_EVERY_S)
            metrics().loop_lag_seconds.observe(max(0.0, time.monotonic() - wake_at))

    def _check(self) -> None:
        self._common.health.tick()
        ready = self._fleet.ready()
        self._common.health.set_workers(ready=len(ready), total=self._common.settings.processes)
        for state, count in self._fleet.states().items():
            metrics().workers.labels(state).set(count)
        if any(worker.hungry for worker in ready):
            self._on_idle()
        self._fleet.recycle()
        self._on_check()
        self._fleet.kill_stuck_workers(
            database_unreachable=Degraded.DATABASE_UNREACHABLE in self._common.health.facts.degraded
        )
        other_pids = (self._fleet.spawner_pid, self._companion.pid, *(process.pid for process in self._side_processes))
        reap_orphans({worker.pid for worker in self._fleet.live_workers()} | {pid for pid in other_pids if pid})
        process_tags.way().forget_ended()
        newly_dropped = dropped_lines() - self._dropped_lines
        if newly_dropped:
            self._dropped_lines += newly_dropped
            metrics().log_lines_dropped.inc(newly_dropped)
        self._record_health()

    def _record_health(self) -> None:
        """Record the health of the parts that do not record it themselves."""
        lateness, now = self._common.health.lateness, time.monotonic()
        boards = [worker.board.read_header() for worker in self._fleet.ready()]
        responsive = [board for board in boards if now - board.tick_ns / 1e9 < _STALE_S]
        self._last_tick_at = max([self._last_tick_at, *(board.tick_ns / 1e9 for board in boards)])
        lateness.observe("workers", bool(responsive), self._last_tick_at)
        if responsive:  # a stalled worker tells us nothing about the database
            waiting_since_ns = [board.db_wait_since_ns for board in responsive]
            claim_fault = max(worker.board.claim_fault for worker in self._fleet.ready())
            lateness.observe("claims", not all(waiting_since_ns), max(waiting_since_ns) / 1e9, claim_fault)
        pool_fault = max((worker.board.pool_fault for worker in self._fleet.live_workers()), default="")
        lateness.observe("pools", not pool_fault, fault=pool_fault)
        next_renewal_at = self._leases.renewed_at + 2 * self._common.settings.renew_every_s
        lateness.observe("renew", now < next_renewal_at, next_renewal_at)
        if self._common.settings.wake:
            lateness.observe("listen", self._common.health.listening)
        for process in self._side_processes:
            lateness.observe(process.name, process.pid is not None)
