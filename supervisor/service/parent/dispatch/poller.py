"""Polls for due jobs, whether or not notifications arrive.

    each poll interval, with jitter (shorter without LISTEN)      -+
    LISTEN is active (again), or notifications were switched on   -+--> poll --> wake one worker, record due times
    the table has a lane that no notification has announced       -+

Always true: if all workers are busy during a poll, the next worker to become hungry is woken. Its current claim may
have started before the jobs in question were committed.

Elsewhere: which worker is woken (waker.py); the statement (functions/070_sweep.sql, low_water).
"""

import asyncio
import random
import time
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Mark
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings
from supervisor.service.parent.dispatch.lanes import KnownLanes
from supervisor.service.parent.dispatch.own_marks import OwnMarks
from supervisor.service.parent.dispatch.waker import Waker
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.kinds import Kinds
from supervisor.service.parent.periodic import Periodic
from supervisor.service.parent.workers.isolation.crash_suspects import SuspectTurns
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.wire.messages import Wake

_LOOKBACK_S: Final = 1.0


class Poller:
    """The poll loop of one supervisor."""

    def __init__(
        self,
        link: AnyLink,
        settings: Settings,
        *,
        periodic: Periodic,
        health: HealthState,
        kinds: Kinds,
        fleet: Fleet,
        waker: Waker,
        suspects: SuspectTurns,
        lanes: KnownLanes,
        own_marks: OwnMarks,
    ) -> None:
        self._link = link
        self._settings = settings
        self._periodic = periodic
        self._fleet = fleet
        self._waker = waker
        self._suspects = suspects
        self._lanes = lanes
        self._health = health
        self._kinds = kinds
        self._own_marks = own_marks
        self._wakeup = asyncio.Event()
        self.polled_at = 0.0
        """When the last successful poll started, in monotonic seconds."""

    def poll_now(self) -> None:
        """Poll immediately, or right after the poll that is in progress."""
        self._wakeup.set()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            settings = self._settings
            interval_s = settings.poll_every_s if self._health.listening else settings.poll_without_listen_s
            metrics().poll_interval_seconds.set(interval_s)
            await wait_at_most(self._wakeup, interval_s * random.uniform(0.8, 1.2))
            self._wakeup.clear()
            metrics().polls.inc()
            started_at = time.monotonic()
            if await self._periodic.run(self._poll, "poll"):
                self.polled_at = started_at

    async def _poll(self) -> None:
        if not (has_room := any(worker.hungry for worker in self._fleet.ready())):
            self._waker.wake(Wake(), "poll")
            if not self._fleet.recycling.needs_poll:
                return
        # Include announced lanes, which are not in the table until the next tick.
        mark_overrides = {**dict.fromkeys(self._lanes.announced, Mark()), **self._own_marks.slow_lane_marks}
        low_waters = await self._link.call(
            lambda conn: parent_sql.low_water_of_all(
                conn, self._settings.schema_, mark_overrides, lookback_s=_LOOKBACK_S, foreign=self._kinds.foreign
            )
        )
        for low_water in low_waters:
            if low_water.next_due_s is not None:
                self._waker.schedule_wake(low_water.next_due_s)
        if any(low_water.due for low_water in low_waters if not low_water.lane.is_suspect_lane):
            self._waker.wake(Wake(), "poll")
            if not has_room:
                self._fleet.recycling.note_jobs_waiting()
        if any(low_water.due for low_water in low_waters if low_water.lane.is_suspect_lane):
            self._suspects.note_due()
