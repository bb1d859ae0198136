"""Writes this supervisor's heartbeat row: its state, its workers, and whether it wants notifications.

A supervisor wants notifications if a worker was idle within about the last half minute, and notifications are not being
throttled (core/runtime/notify_throttle.py). If no supervisor wants them, enqueueing sends none. A job committed
just before notifications were turned on sent none, so the poller runs right after that write.

Always true: recovery never reads this row. Only enqueueing, status reports and peers.py do.

Elsewhere: the row (`parent_beat` in core/db/queries/parent.sql); its use in enqueueing (functions/020_wake.sql).
"""

import asyncio
import json
import os
import socket
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.runtime.encryption import keyring
from supervisor.core.runtime.notify_throttle import NotifyThrottle
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.runtime.version import VERSION
from supervisor.service.parent.common import Common
from supervisor.service.parent.health import CELERY_BEAT_COMPONENT
from supervisor.service.parent.workers.isolation.quarantine import Quarantine
from supervisor.service.parent.workers.processes.concurrency import WorkerSlots
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.wire.worker_config import Role

_SLACK_S: Final = 10.0
_FIRST_RETRY_S: Final = 0.05


class Heartbeat:
    """Writes the heartbeat row periodically.

    Args:
        throttle: Reports whether notifications are throttled.
        on_notifications_enabled: Called when notifications are turned on. Jobs enqueued earlier may have sent none.
        slots: Receives the worker concurrency that an operator has set.
        waits: Returns the fields that say why jobs wait.
    """

    def __init__(
        self,
        common: Common,
        *,
        fleet: Fleet,
        throttle: NotifyThrottle,
        on_notifications_enabled: Callable[[], None],
        slots: WorkerSlots,
        quarantine: Quarantine,
        waits: Callable[[], dict[str, object]] = dict,
    ) -> None:
        self._common = common
        self._fleet = fleet
        self._throttle = throttle
        self._on_wanted = on_notifications_enabled
        self._slots = slots
        self._waits_report = waits
        self._quarantine = quarantine
        quarantine.on_change.add(self.beat_now)
        self._lacked_workers = False
        self._slots_set: int | None = None
        self._handlers_digest: str | None = None
        self._wakeup = asyncio.Event()
        self._idle_at = 0.0
        self.wants_notify = False
        self._beat_task: asyncio.Task[bool] | None = None
        self.is_registered = False
        """Whether the row was written at least once."""

    def beat_now(self) -> None:
        """Write the row immediately, after a change that operators or producers must see."""
        self._wakeup.set()

    def worker_ready(self) -> None:
        """Write the row again if it lacks a worker, as it does right after the crash that begins a quarantine."""
        if self._lacked_workers:
            self._wakeup.set()

    def set_handlers_digest(self, digest: str) -> None:
        """Report which row of `handler_version` has the kinds of this supervisor."""
        if digest != self._handlers_digest:
            self._handlers_digest = digest
            self._wakeup.set()

    def worker_idle(self) -> None:
        """Record that a worker is idle, and turn on notifications if they are off."""
        self._idle_at = time.monotonic()
        if self._common.settings.wake and not self.wants_notify and not self._throttle.paused:
            self._wakeup.set()

    async def run(self) -> None:
        """Write the row regularly until cancelled. After a failure, try again soon: without the row, producers send no
        notifications."""
        self._idle_at = time.monotonic()  # workers begin idle, and the first job must find them
        pause = _FIRST_RETRY_S
        while True:
            succeeded = await self._beat_shielded()
            pause = _FIRST_RETRY_S if succeeded else min(2 * pause, self._common.settings.renew_every_s)
            await wait_at_most(self._wakeup, self._common.settings.renew_every_s if succeeded else pause)
            self._wakeup.clear()

    async def _beat_shielded(self) -> bool:
        """Write the row, shielded: a cancelled statement may still run, and recreate the row after `deregister`."""
        self._beat_task = asyncio.create_task(self._common.periodic.run(self._beat, "beat"))
        return await (asyncio.shield(self._beat_task) if self.is_registered else self._beat_task)

    async def _beat(self) -> None:
        settings = self._common.settings
        recent_s = _SLACK_S + 2 * settings.renew_every_s
        has_room = time.monotonic() - self._idle_at < recent_s
        wants_notify = settings.wake and not self._throttle.paused and has_room
        turned_on = wants_notify and not self.wants_notify
        workers = [
            (worker.role, {"slot": worker.number, "pid": worker.pid, "state": worker.state, "running": worker.load})
            for worker in self._fleet.live_workers()
        ]
        self._lacked_workers = sum(role is Role.REGULAR for role, _ in workers) < settings.processes
        slots_set = await self._common.links.call(
            lambda conn: parent_sql.send_heartbeat(
                conn,
                settings.schema_,
                parent=self._common.id,
                name=settings.name,
                host=socket.gethostname(),
                pid=os.getpid(),
                version=VERSION,
                state=self._common.health.facts.state,
                detail=json.dumps(
                    {
                        "workers": [worker for role, worker in workers if role is Role.REGULAR],
                        "extra_workers": [
                            {**worker, "role": role} for role, worker in workers if role is not Role.REGULAR
                        ],
                        "quarantined": self._quarantine.causes,
                        "quarantined_isolated": sorted(self._quarantine.isolated_kinds & self._quarantine.terms.keys()),
                        **self._waits_report(),
                        "listening": self._common.health.listening,
                        "has_room": has_room,
                        **self._celery_beat_fields(),
                        "fires_schedules": settings.fire_schedules,
                        "history_kept_s": settings.kept_s["done"],
                        "processes": settings.processes,
                        "slots": self._slots.count,
                        "slots_set": self._slots_set,
                        "keys": ring.ids if (ring := keyring()) else (),
                        "handlers": self._handlers_digest,
                        "queues": [queue.name for queue in settings.queues],
                        "excluded_queues": settings.exclude_queues,
                        "threads": self._slots.count if settings.celery_threads else 1,  # Celery tasks per worker
                    }
                ),
                ttl_s=settings.heard_for_s,
                waiting=wants_notify,
            )
        )
        self.is_registered = True
        self.wants_notify = wants_notify
        if slots_set != self._slots_set:
            self._slots_set = slots_set
            self._slots.set(slots_set)
            self._wakeup.set()  # an operator is waiting for confirmation
        sent_at = time.monotonic()
        now = await self._common.links.call(lambda conn: parent_sql.now(conn, settings.schema_))
        self._common.clock.observe(now, sent_at, time.monotonic())
        if turned_on:
            self._on_wanted()

    def _celery_beat_fields(self) -> dict[str, object]:
        if not (problem := self._common.health.celery_beat_problem):
            return {}
        return {
            "celery_beat": {
                "problem": problem,
                "for_s": round(self._common.health.lateness.seconds_trying()[CELERY_BEAT_COMPONENT]),
            }
        }

    async def deregister(self) -> None:
        """Delete the row, once any write in progress has finished."""
        if self._beat_task is not None and not self._beat_task.done():
            await self._beat_task
        await self._common.links.call(
            lambda conn: parent_sql.report_stopped(conn, self._common.schema, parent=self._common.id)
        )
