"""Writes and reads the table `rare_event`, on which the alerts on rare events are based.

Prometheus sees no increase in a counter that first appears at 1, or that rises just before its process exits. So each
supervisor stores these counts, and all supervisors report the recent ones as gauges.

Elsewhere: what is added when (parent/reporting/throughput.py); the gauges (parent/reporting/database_metrics.py).
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from psycopg import AsyncConnection

from supervisor.db.fetch import execute, rows

_BY_SUPERVISOR: Final = ("crashes", "log_lines_dropped")
_MOST_DEAD: Final = 2_000


class RecentCount(NamedTuple):
    """How often an event has happened recently. *source* is a supervisor or a queue, *detail* a kind or a signal."""

    event: str
    source: str
    detail: str
    times: int


async def add(conn: AsyncConnection, schema: str, supervisor: str, counts: Mapping[tuple[str, str], int]) -> None:
    """Add the *counts* of one *supervisor*, which are given by event and detail."""
    added = [
        {"event": event, "supervisor": supervisor if event in _BY_SUPERVISOR else "", "detail": detail, "n": count}
        for (event, detail), count in counts.items()
    ]
    if added:
        await execute(conn, schema, "add_rare_events", rows=json.dumps(added))


async def recent(conn: AsyncConnection, schema: str) -> list[RecentCount]:
    """The recent counts of all supervisors, and the jobs that have died recently."""
    return [RecentCount(*row) for row in await rows(conn, schema, "recent_events", most=_MOST_DEAD)]
