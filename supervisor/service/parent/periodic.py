"""Runs the parent's periodic work, and handles its errors so that no loop ever stops.

A database outage is logged when it begins, once a minute while it lasts, and when it ends. The health endpoint shows it
until any work succeeds again. Each failed iteration is counted under its task's name. A bug in our own code is logged
with its traceback. A timeout is only a warning unless it recurs, because the next iteration usually succeeds.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable

from supervisor.core.db.connections.link import TIMEOUT_SQLSTATES, DatabaseError, first_line
from supervisor.core.metrics import metrics
from supervisor.core.runtime.database_faults import describe, fault_of
from supervisor.core.runtime.log import LogThrottle, Outage, get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.health import Degraded, HealthState

_MIN_PAUSE_S = 0.02
_ERROR_AFTER_S = 30.0
_FORGET_AFTER_S = 7200.0  # longer than the interval of hourly work

log = get_logger("parent")


class Periodic:
    """Runs periodic work, and tracks whether the database is reachable."""

    def __init__(self, health: HealthState, *, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._health = health
        self._log_throttle = LogThrottle(now=now)
        self._outage = Outage()
        self._timeouts: dict[str, tuple[float, float]] = {}  # the first and the latest of each task
        self.outage_reason = ""
        """Why the database cannot be reached, with the host; empty if it can."""

    async def run(self, work: Callable[[], Awaitable[None]], task_name: str) -> bool:
        """Do *work* once. *task_name* is for logs and metrics. Never raises; returns whether the work succeeded."""
        errors = metrics().errors.labels(task_name)
        try:
            with self._health.lateness.round(task_name):
                await work()
        except DatabaseUnavailable as error:
            self.note_database_down(error.reason)
            errors.inc()
        except DatabaseError as error:
            errors.inc()
            log_method = (
                log.warning
                if error.sqlstate in TIMEOUT_SQLSTATES and not self._timeout_recurs(task_name)
                else log.error
            )
            self._log_throttle.emit(log_method, f"{task_name}.refused", reason=f"{error.sqlstate}: {first_line(error)}")
        except Exception as error:
            errors.inc()
            suppressed = self._log_throttle.allow(task_name)
            if suppressed is not None:
                log.error(f"{task_name}.failed", error=repr(error), exc_info=error)
        else:
            self.note_database_up()
            return True
        return False

    def _timeout_recurs(self, task_name: str) -> bool:
        """Record a timeout. Successes in between do not count, because one task can send several different queries."""
        now = self._now()
        first_at, latest_at = self._timeouts.get(task_name, (now, now))
        if now > latest_at + _FORGET_AFTER_S:
            first_at = now
        self._timeouts[task_name] = first_at, now
        return now >= first_at + _ERROR_AFTER_S

    async def every(
        self,
        seconds: float,
        work: Callable[[], Awaitable[None]],
        task_name: str,
        soon: asyncio.Event | None = None,
        wait: Callable[[asyncio.Event, float], Awaitable[None]] | None = None,
    ) -> None:
        """Run *work* at intervals of about *seconds* until cancelled, and immediately when *soon* is set.

        *wait* replaces the wait between iterations, and may take longer.
        """
        soon = soon or asyncio.Event()
        while True:
            soon.clear()
            await self.run(work, task_name)
            await asyncio.sleep(min(seconds, _MIN_PAUSE_S))
            await (wait or wait_at_most)(soon, seconds * random.uniform(0.9, 1.1))

    def note_database_down(self, reason: str) -> None:
        """Record a database outage, and log it when it begins and then once a minute."""
        # Many people may be able to read the health page, so it names no host and no role.
        self.outage_reason = reason
        self._health.set_degraded(Degraded.DATABASE_UNREACHABLE, True, why=describe(fault_of(reason)))
        self._outage.note_failure(log.warning, "database.unreachable", reason=reason)

    def note_database_up(self) -> None:
        """Note that the database was reached."""
        self.outage_reason = ""
        self._health.set_degraded(Degraded.DATABASE_UNREACHABLE, False)
        self._outage.note_success(log.info, "database.back")
