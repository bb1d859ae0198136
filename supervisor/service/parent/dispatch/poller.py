"""Polls for due jobs, whether or not notifications arrive.

    each poll interval, with jitter (shorter without LISTEN)      -+
    LISTEN is active (again), or notifications were switched on   -+--> poll --> wake one worker, record due times
    the table has a lane that no notification has announced       -+

Producers send no notifications while every supervisor is busy. So claims that find a backlog then prompt a search for
new lanes: otherwise the first job of a new priority or queue would wait for a maintenance tick.

Always true: if all workers are busy during a poll, the next worker to become hungry is woken. Its current claim may
have started before the jobs in question were committed.

Elsewhere: which worker is woken (waker.py); the statement (functions/070_sweep.sql, low_water).
"""

import asyncio
import random
import time
from typing import Final

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Mark
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.lanes import KnownLanes
from supervisor.service.parent.dispatch.own_marks import OwnMarks
from supervisor.service.parent.dispatch.waker import Waker
from supervisor.service.parent.workers.isolation.crash_suspects import SuspectTurns
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.wire.messages import Wake

_LOOKBACK_S: Final = 1.0
_SEARCH_EVERY_S: Final = 0.05
_PAUSE_PER_LANE_S: Final = 0.0003  # so searches take about 2% of a core in the database
_PAUSE_PER_SEARCH_TIME: Final = 2  # small, because on a busy machine that time is mostly spent waiting


class Poller:
    """The poll loop of one supervisor."""

    def __init__(
        self,
        common: Common,
        *,
        fleet: Fleet,
        waker: Waker,
        suspects: SuspectTurns,
        lanes: KnownLanes,
        own_marks: OwnMarks,
    ) -> None:
        self._common = common
        self._fleet = fleet
        self._waker = waker
        self._suspects = suspects
        self._lanes = lanes
        self._own_marks = own_marks
        self._wakeup = asyncio.Event()
        self._search_requested = asyncio.Event()
        self.polled_at = 0.0
        """When the last successful poll started, in monotonic seconds."""

    def poll_now(self) -> None:
        """Poll immediately, or right after the poll that is in progress."""
        self._wakeup.set()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            settings = self._common.settings
            interval_s = settings.poll_every_s if self._common.health.listening else settings.poll_without_listen_s
            metrics().poll_interval_seconds.set(interval_s)
            await wait_at_most(self._wakeup, interval_s * random.uniform(0.8, 1.2))
            self._wakeup.clear()
            metrics().polls.inc()
            started_at = time.monotonic()
            if await self._common.periodic.run(self._poll, "poll"):
                self.polled_at = started_at

    def search_lanes_soon(self) -> None:
        """Search for new lanes, as soon as the pause after the last search is over."""
        self._search_requested.set()

    async def run_searches(self) -> None:
        """Search for new lanes on request, until cancelled."""
        while True:
            await self._search_requested.wait()
            self._search_requested.clear()
            started_at = time.monotonic()
            await self._common.periodic.run(self._search, "lanes")
            took_s, lanes = time.monotonic() - started_at, len(self._lanes.known)
            await asyncio.sleep(max(_SEARCH_EVERY_S, _PAUSE_PER_LANE_S * lanes, _PAUSE_PER_SEARCH_TIME * took_s))

    async def _search(self) -> None:
        schema, lanes = self._common.schema, self._lanes
        if found := await self._common.links.call(lambda conn: parent_sql.unknown_lanes(conn, schema, lanes.known)):
            lanes.announce(found)
            self.poll_now()

    async def _poll(self) -> None:
        if not (has_room := any(worker.hungry for worker in self._fleet.ready())):
            self._waker.wake(Wake(), "poll")
            self.search_lanes_soon()  # with long jobs, claims are rare and ticks slow down
            if not self._fleet.recycling.needs_poll:
                return
        # Include announced lanes, which are not in the table until the next tick.
        mark_overrides = {**dict.fromkeys(self._lanes.announced, Mark()), **self._own_marks.slow_lane_marks}
        low_waters = await self._common.links.call(
            lambda conn: parent_sql.low_water_of_all(
                conn, self._common.schema, mark_overrides, lookback_s=_LOOKBACK_S, foreign=self._common.kinds.foreign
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
