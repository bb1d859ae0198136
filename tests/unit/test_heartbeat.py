"""A failed heartbeat is retried soon, because producers send no wake-ups until its row exists."""

import asyncio
import time
from types import SimpleNamespace
from typing import Any, cast

from supervisor.core.runtime.clock import DbClock
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.dispatch.heartbeat import Heartbeat
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.periodic import Periodic
from supervisor.service.parent.workers.isolation.quarantine import Quarantine
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.settings import Settings
from tests.support.waiting import wait_until_async


class Cut:
    """Connections that have died unnoticed: so many calls fail before one passes."""

    def __init__(self, failures: int) -> None:
        self.failures = failures
        self.calls: list[float] = []

    async def call(self, work: Any) -> Any:
        self.calls.append(time.monotonic())
        if len(self.calls) <= self.failures:
            raise DatabaseUnavailable("terminating connection due to administrator command", unsure=True)
        return time.time() if len(self.calls) % 2 else None  # a beat, and then the clock


def heartbeat_on(link: Any) -> Heartbeat:
    health = HealthState()
    settings = Settings(lease_s=3600, renew_every_s=1000)
    common = SimpleNamespace(
        links=link,
        settings=settings,
        schema=settings.schema_,
        id=7,
        periodic=Periodic(health),
        health=health,
        clock=DbClock(),
    )
    return Heartbeat(
        cast("Any", common), fleet=cast("Fleet", SimpleNamespace(live_workers=list)),
        throttle=cast("Any", SimpleNamespace(paused=False)), on_notifications_enabled=lambda: None,
        slots=cast("Any", SimpleNamespace(count=10, set=lambda _: None)),
        quarantine=Quarantine(600),
    )  # fmt: skip


async def test_a_beat_that_failed_is_soon_made_again() -> None:
    """Otherwise a service that restarts with its database would get no wake-ups for a whole period."""
    link = Cut(3)
    heartbeat = heartbeat_on(link)
    running = asyncio.create_task(heartbeat.run())
    await wait_until_async(lambda: heartbeat.is_registered, 10, "the row is written")
    await wait_until_async(lambda: len(link.calls) == 5, 10, "and the clock was asked for")
    running.cancel()


async def test_the_row_is_deleted_only_after_a_write_that_is_under_way() -> None:
    """The server would finish a write that was cancelled, and so bring the row back."""
    events, answers = [], asyncio.Semaphore(2)

    async def call(work):
        events.append("sent")
        await answers.acquire()
        events.append("answered")
        return None if events.count("sent") % 2 else time.time()

    heartbeat = heartbeat_on(SimpleNamespace(call=call))
    running = asyncio.create_task(heartbeat.run())
    await wait_until_async(lambda: len(events) == 4, 10, "the first beat is over")
    heartbeat.beat_now()
    await wait_until_async(lambda: len(events) == 5, 10, "the next one is sent")
    running.cancel()
    await asyncio.wait([running])
    leaving = asyncio.create_task(heartbeat.deregister())
    for _ in range(3):
        await asyncio.sleep(0)
        answers.release()
    await leaving
    assert events == ["sent", "answered"] * 5
