"""The page Health: the doctor's findings, the state of the tables, and what holds back vacuum.

Some of the doctor's checks are slow on a busy server. The page does not wait for them, and shows the findings as soon
as they are there.
"""

import asyncio
from dataclasses import asdict
from typing import Any, Final

from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import STATEMENT_TIMEOUT_S, SharedAnswers
from supervisor.db.queries.database_health import table_health
from supervisor.doctor import Level, Report, Thresholds, examine
from supervisor.settings import Settings

_LASTS_S: Final = 5.0
_EXAMINED_FOR_S: Final = 30.0
_WAIT_S: Final = 0.4
_LIMITS: Final = Thresholds(patience_s=STATEMENT_TIMEOUT_S, check_s=2 * STATEMENT_TIMEOUT_S)


async def page(answers: SharedAnswers, settings: Settings) -> Page:
    """The page, with the doctor's findings if they are ready."""
    data, report = await asyncio.gather(
        answers.shared("health", _LASTS_S, lambda: _gather(answers, settings)),
        answers.soon("doctor", _EXAMINED_FOR_S, lambda: _examined(answers, settings), _WAIT_S),
    )
    if report is not None and any(finding.check == "database" for finding in report.findings):
        answers.forget("doctor")  # the database did not answer: check again for the next page
    return Page(
        "database_health.html",
        "Health",
        {**data, "doctor": None if report is None else report.document()},
        {"findings": None if report is None else report.at_least(Level.NOTE)},
        refresh_s=2.0 if report is None else 30.0,
    )


async def _examined(answers: SharedAnswers, settings: Settings) -> Report:
    purpose = "reader" if settings.dashboard_read_only else "operator"
    return await answers.pool.examine(lambda conn: examine(conn, settings, purpose=purpose, limits=_LIMITS))


async def _gather(answers: SharedAnswers, settings: Settings) -> dict[str, Any]:
    schema = settings.schema_
    found = await answers.pool.examine(lambda conn: table_health(conn, schema))
    tables = sorted(found.tables, key=lambda table: -table.total_bytes)
    indexes = sorted(found.indexes, key=lambda index: (index.valid, -index.bytes))
    return {
        "tables": [asdict(table) for table in tables],
        "indexes": [asdict(index) for index in indexes],
        "holders": [{**asdict(holder), "owner": holder.owner} for holder in found.holders],
        "slots": [asdict(slot) for slot in found.slots],
        "notification_queue": found.notification_queue,
        "connections": found.connections,
        "max_connections": found.max_connections,
        "autovacuum": found.autovacuum,
        "xid_age": found.xid_age,
        "xid_limit": found.xid_limit,
    }
