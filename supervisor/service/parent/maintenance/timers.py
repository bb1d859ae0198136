"""Processes due timers, which admit blocked jobs and enforce deadlines.

    a notification about a timer         --.
    the next timer is due                  +--> check: pass_gates() consumes the due timers, and admits the jobs
    each second; when idle, each 30 s      |           that may run
    50 ms after a check that found some  --'    (at once, if its batch was full)

A timer (a row of `gate_note`) requests a check of a gate. All supervisors check, but only one at a time, and the others
retry later. A finishing run admits the next job itself if it can, so most jobs with keys do not wait for a timer.

If a signal arrives during a check or just after it, more are likely to follow, so the next check waits 20 ms for them.
Their workflows then resume together and share their round trips. A notification about any other timer ends that pause.

Always true: a failed or interrupted check loses nothing, because one statement deletes a timer and applies its effect.
Checks run in batches (core/db/maintenance_task.py), so neither a burst nor a failing timer stalls the others.

The table is read from the beginning, unless dead rows kept by an old snapshot make that slow. Then a check starts
shortly before the end of the previous one, and full reads take a bounded share of the time. So a timer can be missed
for up to a minute if its transaction was open for seconds and its notification was lost.

If this supervisor is not receiving notifications, a check that admits jobs wakes a worker directly.

Elsewhere: which jobs may run (features/keys/sql/gates.sql); which expire (features/deadlines/sql/start_within.sql).
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from typing import Final

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.maintenance_task import MaintenanceTask
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.metrics import bounded_label, metrics
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.clock import DbClock
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.periodic import Periodic

_MAX_TIMERS_PER_CHECK: Final = 200
_CHECK_INTERVAL_S: Final = 1.0
_IDLE_INTERVAL_S: Final = 30.0
_BUSY_INTERVAL_S: Final = 0.05
_MIN_INTERVAL_S: Final = 0.002
_SIGNAL_BATCH_S: Final = 0.02
_LOOKBACK_S: Final = 2.0
_CHEAP_SCAN_MS: Final = 5.0
_PAUSE_PER_SCAN_TIME: Final = 50
_MAX_FULL_SCAN_GAP_S: Final = 60.0

log = get_logger("parent")


class TimerRunner:
    """Processes timers for one supervisor."""

    def __init__(
        self, link: AnyLink, settings: Settings, *, periodic: Periodic, clock: DbClock, idle: IdleBackoff
    ) -> None:
        self._maintenance = MaintenanceTask("gates", link, _MAX_TIMERS_PER_CHECK)
        self._schema = settings.schema_
        self._periodic = periodic
        self._clock = clock
        self._idle = idle
        self.before_check: list[Callable[[], Awaitable[None]]] = []
        """Awaited before each check, which takes place even if the database refuses their statements."""
        self.on_checked: Callbacks[[parent_sql.TimerResult]] = Callbacks()
        """Called with the result of each check."""
        self.on_admitted: Callbacks[[]] = Callbacks()
        """Called after a check that admitted jobs."""
        self._wakeup = asyncio.Event()
        self._urgent_wakeup = asyncio.Event()  # like `_wakeup`, but not set for the timers of waits
        self._scan_from = 0.0
        self._next_full_scan_at = 0.0
        self._wait_s = _CHECK_INTERVAL_S
        self._idle_wait_s = 0.0

    def handle_notification(self, at: float) -> None:
        """Handle a notification about a timer at *at* (database time), which may be well in the past."""
        self._urgent_wakeup.set()
        self.handle_wait_notification(at)

    def handle_wait_notification(self, at: float) -> None:
        """Do what `handle_notification` does, for a timer that may be batched with others."""
        self._scan_from = min(self._scan_from, at)
        self._wakeup.set()

    async def run(self) -> None:
        """Check for due timers until cancelled."""
        while True:
            self._wait_s = _CHECK_INTERVAL_S * random.uniform(0.9, 1.1)
            self._idle_wait_s = 0.0
            self._wakeup.clear()
            self._urgent_wakeup.clear()
            await self._periodic.run(self._prepare_and_check, "gates")
            pause_s = self._maintenance.pause_s
            await asyncio.sleep(pause_s)
            if self._maintenance.has_more:
                continue
            if self._wakeup.is_set():
                await wait_at_most(self._urgent_wakeup, _SIGNAL_BATCH_S)
            await self._idle.wait(self._wakeup, max(0.0, self._wait_s - pause_s), self._idle_wait_s)

    async def _prepare_and_check(self) -> None:
        try:
            for prepare in self.before_check:
                await prepare()
        except DatabaseError:
            await self._check()
            raise
        await self._check()

    async def _check(self) -> None:
        started_at, database_now = time.monotonic(), self._clock.now()
        is_full_scan = started_at >= self._next_full_scan_at
        since, self._scan_from = self._scan_from, max(self._scan_from, database_now - _LOOKBACK_S)
        start = 0.0 if is_full_scan else since
        try:
            result = await self._maintenance.run_batch(
                lambda conn, size: parent_sql.process_timers(conn, self._schema, since=start, limit=size),
                lambda conn: parent_sql.set_timer_aside(conn, self._schema, since=start),
            )
        except BaseException:
            self._scan_from = min(self._scan_from, since)
            raise
        self._maintenance.record_batch(result.processed_count, more=result.processed_count >= self._maintenance.size)
        self.on_checked(result)
        if result.admitted_count:
            self.on_admitted()
        for outcome, ended_jobs in (("expired", result.expired), ("dead", result.overdue)):
            for queue, kind in ended_jobs or ():
                metrics().jobs.labels(bounded_label("queue", queue), bounded_label("kind", kind), outcome).inc()
        for job_id, count, topics, error in result.unreceived or ():
            log.warning(
                "messages.unreceived",
                job_id=job_id,
                messages=count,
                topics=topics,
                reason="the job has finished" + (f", and no new job could be enqueued: {error}" if error else ""),
                remedy=f"supervisor jobs hand-on {job_id} OTHER-ID; or send with send_or_start",
            )
        if result.processed_count < 0 or result.read_ms is None:
            self._scan_from = min(self._scan_from, since)
            self._wait_s = _BUSY_INTERVAL_S
            return
        if self._maintenance.has_more:
            self._scan_from = min(self._scan_from, since)
            self._idle.record_activity()
            return
        if is_full_scan:
            costly = result.read_ms > _CHEAP_SCAN_MS
            self._next_full_scan_at = started_at + (
                min(_MAX_FULL_SCAN_GAP_S, _PAUSE_PER_SCAN_TIME * result.read_ms / 1000) if costly else 0.0
            )
        if result.processed_count:
            self._idle.record_activity()
            self._wait_s = _BUSY_INTERVAL_S
        else:
            self._idle_wait_s = _IDLE_INTERVAL_S
        if result.next_due_s is not None:
            self._wait_s = min(self._wait_s, max(_MIN_INTERVAL_S, result.next_due_s))
            self._idle_wait_s = min(self._idle_wait_s, max(_MIN_INTERVAL_S, result.next_due_s))
