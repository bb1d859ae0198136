"""Vacuums the tables of a busy queue more often than the server's autovacuum.

    check --dead rows--> vacuum --they are gone--> check again after LOOK_S
                                --most remain (an old snapshot needs them)--> double the interval, up to LONGEST_S

By default, autovacuum checks once a minute. At 50,000 jobs a second, that is three million dead rows, and the table and
its indexes never shrink again. At that rate, a vacuum every ten seconds takes 0.2 s, and keeps them at a tenth of that
size (`bench sustained`).

Always true: the connection is closed after each vacuum. If this role may not vacuum a table, that is logged and left to
autovacuum. An idle supervisor checks only once a day. If two supervisors vacuum at once, the second does nothing.

Elsewhere: the statements (db/queries/parent.py); rebuilding indexes, which a vacuum does not make smaller (reindex.py);
metrics and checks for dead rows (service/parent/reporting/metrics_refresh.py, tools/doctor/checks/vacuum.py).
"""

import asyncio
import random
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.queries.parent import TableToVacuum
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.periodic import Periodic

LOOK_S: Final = 10.0  # the usual interval between two checks
LONGEST_S: Final = 600.0
STATEMENT_TIMEOUT_S: Final = 3600.0
_IDLE_INTERVAL_S: Final = 86_400.0
_MIN_DEAD_RATIO: Final = 0.1  # minimum ratio of dead to live rows; below it, scanning the whole index is not worth it
_LOG_AGAIN_S: Final = 3600.0

log = get_logger("vacuum")


class Vacuum:
    """Vacuums the tables for one supervisor.

    Args:
        link: The connection for queries.
        new_link: Makes a separate connection for a vacuum, which may take long.
    """

    def __init__(
        self,
        link: AnyLink,
        new_link: Callable[[], Link],
        settings: Settings,
        *,
        periodic: Periodic,
        idle: IdleBackoff,
    ) -> None:
        self._link = link
        self._new_link = new_link
        self._schema = settings.schema_
        self._dead_rows = settings.vacuum_rows
        self._periodic = periodic
        self._idle = idle
        self._wakeup = asyncio.Event()
        self._log_throttle = LogThrottle(_LOG_AGAIN_S)
        self.pause_s = LOOK_S
        """Seconds until the next check."""
        for outcome in ("done", "in_vain"):
            metrics().vacuums.labels(outcome)  # starts at 0, so that the first one counts as an increase

    async def run(self) -> None:
        """Check until cancelled. Return at once if the settings leave vacuuming to the server."""
        while self._dead_rows:
            self._wakeup.clear()
            await self._idle.wait(self._wakeup, self.pause_s * random.uniform(0.9, 1.1), _IDLE_INTERVAL_S)
            await self._periodic.run(self.run_once, "vacuum")

    async def run_once(self) -> None:
        """Vacuum the tables that need it."""
        outcomes: list[bool] = []
        for stats in await self._bloated_tables():
            if not stats.allowed:
                self._log_throttle.emit(
                    log.warning,
                    "vacuum.refused",
                    table=stats.table,
                    dead_rows=stats.dead,
                    did="left it to the server's autovacuum",
                    remedy="grant maintain on the table to this role (PostgreSQL 17 and later: `supervisor migrate "
                    "--roles`), or run as its owner; else autovacuum_naptime = 10s",
                )
                continue
            helped = await self._vacuum(stats)
            if helped is not None:
                outcomes.append(helped)
        self.pause_s = min(LONGEST_S, self.pause_s * 2) if outcomes and not any(outcomes) else LOOK_S

    async def _bloated_tables(self) -> list[TableToVacuum]:
        return await self._link.call(
            lambda conn: parent_sql.tables_to_vacuum(
                conn, self._schema, dead_rows=self._dead_rows, share=_MIN_DEAD_RATIO
            )
        )

    async def _vacuum(self, stats: TableToVacuum) -> bool | None:
        """Vacuum one table. Returns whether most of its dead rows are gone, or None if another session is vacuuming
        it."""
        link, started_at = self._new_link(), time.monotonic()
        try:
            if not await link.call(lambda conn: parent_sql.vacuum(conn, self._schema, stats.table)):
                return None
        finally:
            await link.close()
        took_s = round(time.monotonic() - started_at, 2)
        dead_rows_left = next(
            (new_stats.dead for new_stats in await self._bloated_tables() if new_stats.table == stats.table), 0
        )
        helped = dead_rows_left < stats.dead / 2
        metrics().vacuums.labels("done" if helped else "in_vain").inc()
        if helped:
            log.debug("vacuum.done", table=stats.table, dead_rows=stats.dead, left=dead_rows_left, took_s=took_s)
        else:
            self._log_throttle.emit(
                log.warning,
                "vacuum.in_vain",
                table=stats.table,
                dead_rows=stats.dead,
                left=dead_rows_left,
                took_s=took_s,
                reason="an old transaction, a replication slot or a standby prevents the removal of dead rows",
                remedy="see which one in `supervisor doctor` (check horizon)",
            )
        return helped
