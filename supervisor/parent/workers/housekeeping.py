"""Looks after the processes a few times a second: gauges, recycling, adopted zombies, and whether the parts work.

    the loop of some ready worker turns                               part "workers"
    the database answers at least one of the workers that turn        part "claims"
    leases are renewed about as often as planned                      part "renew"
    notifications arrive, unless they are switched off                part "listen"
    the dashboard, the relay and the consumer have a process          parts of these names

Always true: it sends no request to any process. It only reads scoreboards and what the parts have noted.

Elsewhere: the parts that query the database note for themselves whether they succeed (parent/periodic.py).
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from supervisor.metrics import metrics
from supervisor.parent.health import Degraded, HealthState
from supervisor.parent.workers.celery_companion import CompanionProcess
from supervisor.parent.workers.fleet import Fleet
from supervisor.parent.workers.leases import Leases
from supervisor.parent.workers.side_process import SideProcess
from supervisor.runtime.log import dropped_lines
from supervisor.runtime.platform import marks
from supervisor.runtime.platform.processes import reap_strangers
from supervisor.settings import Settings

_EVERY_S: Final = 0.5
_STALE_S: Final = 2.0  # a loop that has not turned for this long counts as stopped


class Housekeeping:
    """The regular look at the processes of one parent.

    Args:
        side_processes: The processes beside the workers.
        on_idle: Called while some worker has nothing to do.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        fleet: Fleet,
        health: HealthState,
        side_processes: Sequence[SideProcess],
        companion: CompanionProcess,
        leases: Leases,
        on_idle: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._fleet = fleet
        self._health = health
        self._side_processes = side_processes
        self._companion = companion
        self._leases = leases
        self._on_idle = on_idle
        self._turned_at = time.monotonic()
        self._dropped = 0

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            self._look()
            planned = time.monotonic() + _EVERY_S
            await asyncio.sleep(_EVERY_S)
            metrics().loop_lag_seconds.observe(max(0.0, time.monotonic() - planned))

    def _look(self) -> None:
        self._health.tick()
        ready = self._fleet.ready()
        self._health.set_workers(ready=len(ready), total=self._settings.processes)
        for state, count in self._fleet.states().items():
            metrics().workers.labels(state).set(count)
        if any(worker.hungry for worker in ready):
            self._on_idle()
        self._fleet.recycle()
        self._fleet.keep_limits(database_away=Degraded.DATABASE_UNREACHABLE in self._health.facts.degraded)
        others = (self._fleet.spawner_pid, self._companion.pid, *(process.pid for process in self._side_processes))
        reap_strangers({worker.pid for worker in self._fleet.living()} | {pid for pid in others if pid})
        marks.way().forget_ended()
        missing = dropped_lines() - self._dropped
        if missing:
            self._dropped += missing
            metrics().log_lines_dropped.inc(missing)
        self._see()

    def _see(self) -> None:
        """Note the state of the parts that do not note it themselves."""
        lateness, now = self._health.lateness, time.monotonic()
        boards = [worker.board.read_header() for worker in self._fleet.ready()]
        turning = [board for board in boards if now - board.tick_ns / 1e9 < _STALE_S]
        self._turned_at = max([self._turned_at, *(board.tick_ns / 1e9 for board in boards)])
        lateness.see("workers", bool(turning), self._turned_at)
        if turning:  # a worker whose loop stands still says nothing about the database
            owed_ns = [board.owed_ns for board in turning]
            lateness.see("claims", not all(owed_ns), max(owed_ns) / 1e9)
        next_renewal_at = self._leases.renewed_at + 2 * self._settings.renew_every_s
        lateness.see("renew", now < next_renewal_at, next_renewal_at)
        if self._settings.wake:
            lateness.see("listen", self._health.listening)
        for process in self._side_processes:
            lateness.see(process.what, process.pid is not None)
