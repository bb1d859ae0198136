"""Reports to systemd, if it has started this process with Type=notify (see sd_notify(3)).

    STATUS                what /readyz answers, whenever that changes
    EXTEND_TIMEOUT_USEC   repeatedly, during a slow part of the start that has its own timeout
    READY                 once, when the process has begun its work
    WATCHDOG              from the event loop that does the work, while /livez succeeds
    STOPPING              when the process is going to exit, with the time that it may need (EXTEND_TIMEOUT_USEC)

Always true: no child process inherits systemd's variables. Sending never blocks or raises, and unsent fields are added
to the next message. Every user of the machine can read the status, so it contains no external text.

Elsewhere: the unit (deploy/systemd); the page for users (docs/running.md#systemd).
"""

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Self

from supervisor.core.runtime import stop_budget
from supervisor.core.runtime.health_server import Health
from supervisor.core.runtime.log import LogThrottle, get_logger

_EVERY_S: Final = 1.0
_PINGS: Final = 4  # minimum pings per watchdog period
_START_EXTENSION_S: Final = 15
_US_PER_S: Final = 1_000_000

log = get_logger("systemd")


class Systemd:
    """The service manager that listens at *address*. Without an address, all methods do nothing."""

    def __init__(self, address: str = "", watchdog_s: float = 0.0) -> None:
        self.address = address
        self._watchdog_s = watchdog_s
        self._unsent: dict[str, object] = {}
        self._status = ""
        self._health: Health | None = None
        self._stopping = False
        self._log_throttle = LogThrottle()

    @classmethod
    def take_from_environment(cls) -> Self:
        """Read the variables of systemd and remove them. Call this before any child process starts."""
        address = os.environ.pop("NOTIFY_SOCKET", "")
        period = os.environ.pop("WATCHDOG_USEC", "")
        # It names another process if a wrapper such as `uv run` has started this one. Wrappers send no pings.
        os.environ.pop("WATCHDOG_PID", None)
        return cls(address, int(period) / _US_PER_S if period.isdecimal() else 0.0)

    @contextmanager
    def reporting(self, health: Health, stop: asyncio.Event, drain_timeout_s: float) -> Iterator[None]:
        """Report *health* from the running loop during the block. *stop* is set when the process is going to exit."""
        if not self.address:
            yield
            return
        self._health = health
        tasks = [
            asyncio.create_task(self._report_periodically(health)),
            asyncio.create_task(self._on_stop(stop, drain_timeout_s)),
        ]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            self._send()

    def extend_start(self) -> None:
        """Keep the start from timing out during the next few seconds."""
        if not self._stopping:
            self._send(EXTEND_TIMEOUT_USEC=_START_EXTENSION_S * _US_PER_S)

    def ready(self) -> None:
        """Report that the start is complete."""
        if not self._stopping:
            self._send(READY=1)

    async def _report_periodically(self, health: Health) -> None:
        while True:
            if self._watchdog_s and health.live()[0]:
                self._unsent["WATCHDOG"] = 1
            self._send()
            await asyncio.sleep(min(_EVERY_S, self._watchdog_s / _PINGS or _EVERY_S))

    async def _on_stop(self, stop: asyncio.Event, drain_timeout_s: float) -> None:
        await stop.wait()
        self._stopping = True
        self._send(STOPPING=1, EXTEND_TIMEOUT_USEC=round(stop_budget.needed_s(drain_timeout_s) * _US_PER_S))

    def _send(self, **fields: object) -> None:
        """Send *fields*, what is still unsent, and the status if it has changed."""
        if self._health is None:
            return
        self._unsent |= fields
        if (status := _status(self._health)) != self._status:
            self._unsent["STATUS"] = self._status = status
        if not self._unsent:
            return
        message = "".join(f"{name}={value}\n" for name, value in self._unsent.items())
        target = f"\0{self.address[1:]}" if self.address.startswith("@") else self.address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(message.encode(), socket.MSG_DONTWAIT, target)
        except OSError as error:
            self._log_throttle.emit(
                log.warning,
                "systemd.unreachable",
                reason=f"NOTIFY_SOCKET={self.address}: {error}",
                did="retrying; systemd stops a service that sends no notifications",
            )
        else:
            self._unsent.clear()


def _status(health: Health) -> str:
    ok, answer = health.ready()
    if not ok:
        return "; ".join(answer["reasons"]).replace("\n", " ")
    workers = answer.get("workers")
    return f"ready: {workers['ready']} of {workers['total']} workers" if workers else "ready"
