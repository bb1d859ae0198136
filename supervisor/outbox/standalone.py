"""Runs a relay or a consumer without a service, with its own health pages and metrics.

    start the health server --> relay or consume (process.py) --> stop the health server
         '-- every second: tick      every SUPERVISOR_WATCH_EVERY_S: read the state of the outbox

    /livez    200 while the event loop runs
    /readyz   200 while database and broker are reachable, and reading and storing succeed; else 503 with the reasons
    /metrics  the metrics of this process, and the state of the outbox as services show it

Always true: a probe asks neither the database nor the broker. The metrics contain nothing about supervisors
(supervisor_ready, workers, leases), because alerts on those would mistake a relay for a supervisor. With
SUPERVISOR_HEALTH_PORT=off there is no server, and nothing is written to the run directory.

Elsewhere: the server (supervisor/core/runtime/health_server.py); the work itself (relay.py, consumer.py).
"""

import asyncio
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, Literal, Protocol

import uvloop

from supervisor.core import metrics
from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.core.runtime.health_server import STALE_S, HealthServer
from supervisor.core.runtime.lateness import Lateness
from supervisor.core.runtime.log import LogThrottle, dropped_lines, get_logger
from supervisor.core.runtime.systemd import Systemd
from supervisor.core.runtime.version import VERSION
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox import process as roles
from supervisor.outbox.outbox_metrics import outbox_gauges
from supervisor.outbox.queries import operator as outbox_sql

Role = Literal["relay", "consume"]
NO_DATABASE: Final = "the database cannot be reached"
_EXPORTED_METRICS: Final = (
    "supervisor_outbox_events",
    "supervisor_consumed_events",
    "supervisor_consumers",
    "supervisor_upkeep_late_seconds",
    "supervisor_log_lines_dropped",
)
_TICK_S: Final = 1.0
_VALID_FOR_INTERVALS: Final = 3
_LOG_EVERY_S: Final = 600.0


class RelayOrConsumer(Protocol):
    """A relay or a consumer."""

    lateness: Lateness
    """When each of its parts last succeeded."""

    def unready_reasons(self) -> Iterable[str]:
        """The reasons why no event is sent or received now, without text from outside; empty while all is well."""


class RoleHealth:
    """The answers of /livez and /readyz. Any thread may ask; only the event loop writes."""

    def __init__(self, role: Role) -> None:
        self._role = role
        self._tick = time.monotonic()
        self._component: RelayOrConsumer | None = None
        self._stopped = False
        self.database_up = True
        """Whether the database answered the last query for the state of the outbox."""

    def tick(self) -> None:
        """Note that the event loop runs."""
        self._tick = time.monotonic()

    def started(self, component: RelayOrConsumer) -> None:
        """Note that the relay or consumer has started."""
        self._component = component

    def parts(self) -> GaugeValues:
        """When each part of the relay or consumer last succeeded, as gauges."""
        if self._component is None:
            return {}
        lateness = self._component.lateness
        return {
            "part_success_age_seconds": {(part,): age for part, age in lateness.since_success().items()},
            "part_trying_seconds": {(part,): age for part, age in lateness.seconds_trying().items()},
        }

    def stopped(self) -> None:
        """Note that the relay or consumer has ended, or is about to."""
        self._stopped = True

    def live(self) -> tuple[bool, dict[str, Any]]:
        """Whether the event loop runs, and the answer of /livez."""
        age = time.monotonic() - self._tick
        ok = age < STALE_S
        return ok, {"status": "ok" if ok else "stuck", "pid": os.getpid(), "tick_age_s": round(age, 3)}

    def ready(self) -> tuple[bool, dict[str, Any]]:
        """Whether events can be sent or received, and the answer of /readyz."""
        component = self._component
        if self._stopped:
            state = "stopped"
        elif component is None:
            state = "starting"
        else:
            state = "working"
        reasons = [] if self.live()[0] else [f"the event loop has not run for {time.monotonic() - self._tick:.0f} s"]
        if component is None or self._stopped:
            reasons.append(f"the {self._role} is {state}")
        else:
            reasons += component.unready_reasons()
        if not self.database_up and NO_DATABASE not in reasons:
            reasons.append(NO_DATABASE)
        return not reasons, {
            "status": "not ready" if reasons else "ready",
            "role": self._role,
            "state": state,
            "reasons": reasons,
            "pid": os.getpid(),
        }


def run(role: Role, settings: Settings, database_url: str, systemd: Systemd) -> int:
    """Run a relay or a consumer until a signal, and report to *systemd*; returns the exit code.

    Raises:
        BrokerRefused: The broker's address cannot be used.
        SchemaMissing: The database has no schema of this service.
        SettingsInvalid: The health port cannot be bound.
    """
    if settings.health_port is None:
        return uvloop.run(_work(role, settings, database_url, RoleHealth(role), systemd))
    directory = metrics.make_directory(settings.run_dir)
    try:
        metrics.setup(directory, role)
        return uvloop.run(_run(role, settings, database_url, directory, settings.health_port, systemd))
    finally:
        metrics.remove_directory(directory)


async def _run(role: Role, settings: Settings, database_url: str, directory: Path, port: int, systemd: Systemd) -> int:
    health = RoleHealth(role)
    gauges = metrics.Gauges()
    server = HealthServer(
        health,
        lambda: metrics.render(directory, [gauges], only=_EXPORTED_METRICS, database=settings.database_name),
        host=settings.health_host,
        port=port,
    )
    server.start()
    _logger(role).info(f"{role}.page", health_host=settings.health_host, health_port=server.port)
    watch_task = asyncio.create_task(_watch(role, settings, database_url, health, gauges))
    try:
        return await _work(role, settings, database_url, health, systemd)
    finally:
        watch_task.cancel()
        await asyncio.gather(watch_task, return_exceptions=True)
        server.stop()


def _logger(role: Role) -> Any:
    return get_logger("relay" if role == "relay" else "consumer")


async def _work(role: Role, settings: Settings, database_url: str, health: RoleHealth, systemd: Systemd) -> int:
    def on_started(component: RelayOrConsumer) -> None:
        health.started(component)
        systemd.ready()

    work = roles.relay if role == "relay" else roles.consume
    stop = asyncio.Event()
    tick_task = asyncio.create_task(_tick(health))
    with systemd.reporting(health, stop, settings.drain_timeout_s):
        try:
            return await work(settings, database_url, until=stop, on_begun=on_started)
        finally:
            health.stopped()
            tick_task.cancel()


async def _tick(health: RoleHealth) -> None:
    dropped = 0
    while True:
        health.tick()
        newly_dropped = dropped_lines() - dropped
        if newly_dropped:
            dropped += newly_dropped
            metrics.metrics().log_lines_dropped.inc(newly_dropped)
        await asyncio.sleep(_TICK_S)


async def _watch(role: Role, settings: Settings, database_url: str, health: RoleHealth, gauges: metrics.Gauges) -> None:
    log = _logger(role)
    log_throttle = LogThrottle(_LOG_EVERY_S)
    link = Link.from_settings(database_url, settings, name=f"pg-supervisor {role} watch")
    interval_s = settings.watch_every_s
    read_at = time.monotonic()

    def process_gauges() -> GaugeValues:
        return {
            "build_info": {(VERSION,): 1},
            "database_up": {(): int(health.database_up)},
            "refresh_age_seconds": {("outbox",): time.monotonic() - read_at},
            **health.parts(),
        }

    gauges.add_collector(process_gauges)
    try:
        while True:
            try:
                state = await link.call(lambda conn: outbox_sql.state_async(conn, settings.schema_))
            except (DatabaseUnavailable, DatabaseError) as error:
                # After a DatabaseError the database answers, but the schema is missing or the query too slow.
                health.database_up = isinstance(error, DatabaseError)
                log_throttle.emit(log.warning, f"{role}.unwatched", reason=first_line(error), did="trying again")
            else:
                health.database_up = True
                read_at = time.monotonic()
                gauges.put("outbox", outbox_gauges(state), good_for_s=_VALID_FOR_INTERVALS * interval_s + _TICK_S)
            await asyncio.sleep(interval_s if health.database_up else min(interval_s, _TICK_S))
    finally:
        await link.close()
