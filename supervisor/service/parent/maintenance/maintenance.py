"""Wires up the maintenance group, which repairs and cleans up the queue's tables.

    sweeper             recovers jobs of lost workers and jobs that claims missed, every SUPERVISOR_REAP_EVERY_S
    retention           deletes expired rows
    history_indexes     indexes each day of the history, once it is over
    timers              admits blocked jobs, and enforces deadlines
    vacuum, reindex     remove bloat from tables and indexes

Elsewhere: dispatch also uses the lanes that each sweeper tick reads (service/parent/dispatch/dispatch.py, learn).
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from supervisor.service.parent.background_tasks import BackgroundTasks
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.dispatch import Dispatch
from supervisor.service.parent.maintenance import history_indexes
from supervisor.service.parent.maintenance.reindex import Reindexer
from supervisor.service.parent.maintenance.retention import Retention
from supervisor.service.parent.maintenance.sweeper import Sweeper
from supervisor.service.parent.maintenance.timers import TimerRunner
from supervisor.service.parent.maintenance.vacuum import STATEMENT_TIMEOUT_S, Vacuum
from supervisor.service.parent.workers.workers import Workers

# A claim that was in flight when its worker died commits a moment later, so sweep again after these delays.
_LATE_CLAIM_S: Final = (0.05, 0.2)


class Maintenance:
    """The maintenance components of one supervisor."""

    def __init__(self, common: Common, workers: Workers, dispatch: Dispatch) -> None:
        settings, links, periodic, idle = common.settings, common.links, common.periodic, common.idle
        self._common = common
        self._workers = workers
        self._dispatch = dispatch
        self._background = BackgroundTasks()
        self._tick_requested = asyncio.Event()
        self._next_tick_s = 0.0
        self.after_sweep: list[Callable[[bool], Awaitable[None]]] = []
        """Awaited in each tick, with whether this supervisor had the lock for sweeping. An error ends the tick."""
        self._sweeper = Sweeper(
            links,
            settings,
            common.id,
            is_idle=lambda: idle.is_idle,
            foreign=lambda: common.kinds.foreign,
            living=lambda: [session for worker in workers.fleet.live_workers() for session in worker.sessions()],
            gone=common.lifeline.dead_supervisor_ids,
        )
        self._retention = Retention(links, settings, periodic=periodic)
        self.timers = TimerRunner(links, settings, periodic=periodic, clock=common.clock, idle=idle)
        self._vacuum = Vacuum(
            links,
            lambda: common.new_link("pg-supervisor vacuum", statement_timeout_s=STATEMENT_TIMEOUT_S),
            settings,
            periodic=periodic,
            idle=idle,
        )
        new_index_link = partial(common.new_link, "pg-supervisor index", statement_timeout_s=STATEMENT_TIMEOUT_S)
        self._index_days = partial(history_indexes.run, links, new_index_link, settings, periodic)
        self._reindexer = Reindexer(links, settings, common.database_url, periodic=periodic, idle=idle)
        # A lost notification may have named a new lane.
        dispatch.on_listening_again.add(self._sweeper.discover_lanes_soon)
        dispatch.notifications.on_gate_timer.add(self.timers.handle_notification)
        dispatch.notifications.on_wait_timer.add(self.timers.handle_wait_notification)
        self.timers.on_admitted.add(dispatch.jobs_admitted)
        common.kinds.on_skipped_changed.add(self._tick_requested.set)
        workers.fleet.on_recovered.add(self._sweep_after_recovery)

    def start(self) -> None:
        """Start all parts."""
        start, periodic = self._background.start, self._common.periodic
        every_s = self._common.settings.reap_every_s
        start("tend", lambda: periodic.every(every_s, self._tick, "tend", self._tick_requested, self._until_tick))
        start("gates", self.timers.run)
        start("retention", self._retention.run)
        start("indexes", self._index_days)
        start("vacuum", self._vacuum.run)
        start("rebuild", self._reindexer.run)

    def tick_soon(self) -> None:
        """Begin the next tick now, without waiting for its interval."""
        self._tick_requested.set()

    def begin_drain(self) -> None:
        """Stop index rebuilds, because the supervisor is draining."""
        self._reindexer.stop()

    async def stop(self) -> None:
        """Stop all parts."""
        await self._background.stop()

    def _sweep_after_recovery(self) -> None:
        self._tick_requested.set()
        for seconds in _LATE_CLAIM_S:
            asyncio.get_running_loop().call_later(seconds, self._tick_requested.set)

    async def _tick(self) -> None:
        common, workers = self._common, self._workers
        self._next_tick_s = 0.0
        report = await self._sweeper.tick()
        common.lifeline.forget(report.dead_supervisors)
        workers.lost_claims.note_marks(report.lanes)
        for callback in self.after_sweep:
            await callback(report.had_sweep_lock)
        new_lanes = await self._dispatch.update_lanes(report.lanes)
        if report.suspects_due:
            workers.suspects.note_due()
        self._next_tick_s = report.next_in_s
        if report.found_work or new_lanes:
            common.idle.record_activity()

    async def _until_tick(self, wakeup: asyncio.Event, seconds: float) -> None:
        await self._common.idle.wait(wakeup, seconds, self._next_tick_s)
