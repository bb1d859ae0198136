"""The page Health: the doctor's findings, the state of the tables, and what holds back vacuum.

Some of the doctor's checks are slow on a busy server. The page does not wait for them. It shows the latest findings,
with their time, until the next ones are there.
"""

import asyncio
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.core.db.queries.database_health import table_health
from supervisor.core.settings import Settings
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import STATEMENT_TIMEOUT_S, SharedAnswers
from supervisor.tools.doctor import Level, Report, Thresholds, examine

_HEALTH_TTL_S: Final = 5.0
_DOCTOR_TTL_S: Final = 30.0
_DOCTOR_WAIT_S: Final = 0.4
_THRESHOLDS: Final = Thresholds(statement_timeout_s=STATEMENT_TIMEOUT_S, check_s=2 * STATEMENT_TIMEOUT_S)


class HealthPage:
    """The page of one database, and the doctor's latest report on it."""

    def __init__(self, answers: SharedAnswers, settings: Settings) -> None:
        self._answers, self._settings = answers, settings
        self._report: Report | None = None
        self._checked_at: datetime | None = None

    async def page(self) -> Page:
        """The page, with the latest findings if there are any."""
        answers = self._answers
        data, fresh = await asyncio.gather(
            answers.read_cached("health", _HEALTH_TTL_S, lambda: _load_data(answers, self._settings)),
            answers.read_cached_if_ready("doctor", _DOCTOR_TTL_S, self._run_doctor, _DOCTOR_WAIT_S),
        )
        if fresh is not None and any(finding.check == "database" for finding in fresh.findings):
            answers.invalidate("doctor")  # the database did not answer: check again for the next page
        report = self._report
        return Page(
            "database_health.html",
            "Health",
            {**data, "doctor": None if report is None else report.document(), "checked_at": self._checked_at},
            {"findings": None if report is None else report.at_least(Level.NOTE), "is_checking": fresh is None},
            refresh_s=2.0 if fresh is None else 30.0,
        )

    async def _run_doctor(self) -> Report:
        purpose = "reader" if self._settings.dashboard_read_only else "operator"
        self._report = await self._answers.pool.run_on_new_connection(
            lambda conn: examine(conn, self._settings, purpose=purpose, limits=_THRESHOLDS)
        )
        self._checked_at = datetime.now(UTC)
        return self._report


async def _load_data(answers: SharedAnswers, settings: Settings) -> dict[str, Any]:
    schema = settings.schema_
    health = await answers.pool.run_on_new_connection(lambda conn: table_health(conn, schema))
    tables = sorted(health.tables, key=lambda table: -table.total_bytes)
    indexes = sorted(health.indexes, key=lambda index: (index.valid, -index.bytes))
    return {
        "tables": [asdict(table) for table in tables],
        "indexes": [asdict(index) for index in indexes],
        "holders": [{**asdict(holder), "owner": holder.owner} for holder in health.holders],
        "slots": [asdict(slot) for slot in health.slots],
        "notification_queue": health.notification_queue,
        "connections": health.connections,
        "max_connections": health.max_connections,
        "autovacuum": health.autovacuum,
        "xid_age": health.xid_age,
        "xid_limit": health.xid_limit,
    }
