"""The page Health: the doctor's findings, the state of the tables, and what holds back vacuum.

Some of the doctor's checks are slow on a busy server. The page does not wait for them, and shows the findings as soon
as they are there.
"""

import asyncio
from dataclasses import asdict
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


async def page(answers: SharedAnswers, settings: Settings) -> Page:
    """The page, with the doctor's findings if they are ready."""
    data, report = await asyncio.gather(
        answers.read_cached("health", _HEALTH_TTL_S, lambda: _load_data(answers, settings)),
        answers.read_cached_if_ready("doctor", _DOCTOR_TTL_S, lambda: _run_doctor(answers, settings), _DOCTOR_WAIT_S),
    )
    if report is not None and any(finding.check == "database" for finding in report.findings):
        answers.invalidate("doctor")  # the database did not answer: check again for the next page
    return Page(
        "database_health.html",
        "Health",
        {**data, "doctor": None if report is None else report.document()},
        {"findings": None if report is None else report.at_least(Level.NOTE)},
        refresh_s=2.0 if report is None else 30.0,
    )


async def _run_doctor(answers: SharedAnswers, settings: Settings) -> Report:
    purpose = "reader" if settings.dashboard_read_only else "operator"
    return await answers.pool.run_on_new_connection(
        lambda conn: examine(conn, settings, purpose=purpose, limits=_THRESHOLDS)
    )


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
