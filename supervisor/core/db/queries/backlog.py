"""Records and reads the history of each queue's backlog (its number of due jobs).

    supervisors --record, while jobs are due--> ring buffers in the table figure --samples--> the dashboard

A row is a JSON object with the sizes of the largest backlogs by queue, and their total under the empty name. A negative
size is a lower bound.

Always true: the number of rows is fixed, so nothing has to remove old ones. A period without a row had no due jobs, or
no running supervisor.

Elsewhere: counting (depths.py); when supervisors record (service/parent/reporting/metrics_refresh.py); trends
(dashboard/backlog.py).
"""

import json
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import execute, rows_sync
from supervisor.core.db.queries.run_stats import MINUTE_S, QUARTER_HOUR_S, SIX_HOURS_S

ALL_QUEUES: Final = ""
MAX_QUEUES: Final = 100
_SLOTS: Final = {MINUTE_S: 60, QUARTER_HOUR_S: 96, SIX_HOURS_S: 120}


class CountedQueue(Protocol):
    """The counts of one queue, as `depths.Depth` describes them."""

    queue: str
    due: int
    due_estimate: int | None
    due_margin: int
    at_least: list[str]


class BacklogSize(NamedTuple):
    """A number of due jobs. It is an estimate if it has a `margin` of error, and a lower bound if `at_least`."""

    jobs: int
    margin: int = 0
    at_least: bool = False

    @classmethod
    def of(cls, *queues: CountedQueue) -> BacklogSize:
        """The backlog of *queues* together."""
        return cls(
            sum(depth.due_estimate or depth.due for depth in queues),
            round(sum(depth.due_margin**2 for depth in queues) ** 0.5),
            any("due" in depth.at_least and depth.due_estimate is None for depth in queues),
        )


class BacklogSample(NamedTuple):
    """The backlogs recorded in one period. Period 0 is the oldest one requested."""

    period: int
    age_s: float
    sizes: Mapping[str, int]

    def size(self, queue: str) -> BacklogSize | None:
        """The backlog of *queue*, or None if it is unknown because only the largest MAX_QUEUES were recorded."""
        if queue not in self.sizes and len(self.sizes) > MAX_QUEUES:
            return None
        jobs = self.sizes.get(queue, 0)
        return BacklogSize(abs(jobs), at_least=jobs < 0)


async def record(conn: AsyncConnection, schema: str, queues: Iterable[CountedQueue], age_s: float) -> None:
    """Add the backlogs of *queues*, which were counted *age_s* seconds ago, to the history."""
    due = sorted((depth for depth in queues if depth.due), key=lambda depth: -BacklogSize.of(depth).jobs)
    sizes = {ALL_QUEUES: BacklogSize.of(*due)} | {depth.queue: BacklogSize.of(depth) for depth in due[:MAX_QUEUES]}
    sizes_json = json.dumps({queue: -size.jobs if size.at_least else size.jobs for queue, size in sizes.items()})
    rings = {"periods_s": [*_SLOTS], "slots": [*_SLOTS.values()], "most": MAX_QUEUES + 1}
    await execute(conn, schema, "record_backlog", sizes=sizes_json, age_s=age_s, **rings)


def samples(conn: Connection, schema: str, period_s: int, points: int) -> list[BacklogSample]:
    """The history of the last *points* periods, the latest sample first."""
    rows = rows_sync(conn, schema, "backlog_samples", period_s=period_s, points=points)
    return [BacklogSample(period, age_s, json.loads(sizes)) for period, age_s, sizes in rows]
