"""The messages for systemd, read from a socket. tests/deploy/test_systemd.py has the real systemd."""

import asyncio
import socket
import uuid
from collections.abc import Iterator

import pytest

from supervisor.core.runtime.systemd import Systemd
from supervisor.service.parent.health import HealthState


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as made:
        made.setblocking(False)
        yield made


async def heard(listener: socket.socket) -> list[str]:
    return (await asyncio.wait_for(asyncio.get_running_loop().sock_recv(listener, 4096), 30)).decode().splitlines()


def test_an_unsent_notification_is_sent_later(listener: socket.socket) -> None:
    async def run() -> None:
        name = uuid.uuid4()
        systemd = Systemd(f"@{name}")
        with systemd.reporting(HealthState(), asyncio.Event(), 25):
            systemd.ready()
            listener.bind(f"\0{name}")
            assert "READY=1" in await heard(listener)

    asyncio.run(run())


def test_pings_follow_liveness_and_a_process_that_stops_is_never_ready(listener: socket.socket) -> None:
    async def run() -> None:
        name, now, stop = uuid.uuid4(), 0.0, asyncio.Event()
        listener.bind(f"\0{name}")
        systemd, health = Systemd(f"@{name}", watchdog_s=0.1), HealthState(now=lambda: now)
        now = 11.0
        with systemd.reporting(health, stop, 100):
            assert "WATCHDOG=1" not in await heard(listener)
            stop.set()
            assert await heard(listener) == ["STOPPING=1", "EXTEND_TIMEOUT_USEC=118500000"]
            systemd.ready()
            health.tick()
            assert await heard(listener) == ["WATCHDOG=1", "STATUS=the supervisor is starting"]

    asyncio.run(run())
