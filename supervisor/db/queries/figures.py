"""Caches expensive counts in the table `figure`, so that one supervisor computes them for all readers.

    a supervisor counts --it has read many rows--> the table figure --> other supervisors, `status`, the dashboard

There is no leader: the first supervisor that finds a figure older than its interval refreshes it.

Always true: a cached figure comes with its age. Cheap counts are not cached, and without a recent figure the reader
counts. So a small database shows each change at once, and no figure outlives the supervisors by more than a minute.

Elsewhere: when supervisors count (parent/reporting/metrics_refresh.py); the other rows of the table (backlog.py).
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Generic, TypeVar

from psycopg import AsyncConnection, Connection
from pydantic import TypeAdapter, ValidationError

from supervisor.db.fetch import FetchedRow, execute, rows, rows_sync
from supervisor.db.queries import depths, failures, gates
from supervisor.outbox.queries import operator as outbox_sql

T = TypeVar("T")

COSTLY_ROWS: Final = 5_000
_ROWS_PER_LANE: Final = 25  # what the look-ups for an empty lane cost
_MAX_FAILURES: Final = 100
_MAX_AGE_S: Final = 60.0


@dataclass(frozen=True)
class CachedCount(Generic[T]):
    """A cacheable count. *cost* estimates the rows that were read for a result."""

    name: str
    result_type: Any
    count: Callable[[AsyncConnection, str], Awaitable[T]]
    cost: Callable[[T], int]

    @cached_property
    def _json(self) -> TypeAdapter[T]:
        return TypeAdapter(self.result_type)

    def read_cached(self, conn: Connection, schema: str) -> tuple[T, float] | None:
        """Return the cached value and its age in seconds, or None if the caller must count."""
        return self._parse(rows_sync(conn, schema, "figure", name=self.name))

    async def read_cached_or_claim_refresh(
        self, conn: AsyncConnection, schema: str, every_s: float
    ) -> tuple[T, float] | None:
        """Like `read_cached`, for a supervisor that polls about *every_s*. After None, it must call `update_cache`."""
        figure_rows = await rows(
            conn, schema, "figure_or_turn", name=self.name, every_s=0.8 * every_s, good_s=2 * every_s
        )
        return self._parse(figure_rows)

    async def update_cache(self, conn: AsyncConnection, schema: str, result: T, good_s: float) -> None:
        """Store *result* if it is costly. Otherwise remove the earlier figure."""
        value = self._json.dump_json(result).decode() if self.is_costly(result) else None
        parameters = {"name": self.name, "value": value, "good_s": min(good_s, _MAX_AGE_S)}
        await execute(conn, schema, "share_figure", **parameters)

    def is_costly(self, result: T) -> bool:
        """Whether the count is expensive enough to cache."""
        return self.cost(result) >= COSTLY_ROWS

    def _parse(self, figure_rows: list[FetchedRow]) -> tuple[T, float] | None:
        try:
            return (self._json.validate_json(figure_rows[0][0]), figure_rows[0][1]) if figure_rows else None
        except ValidationError:  # another release has stored a different format
            return None


def _cost_of_depths(counts: depths.Depths) -> int:
    return _ROWS_PER_LANE * counts.lanes + sum(
        COSTLY_ROWS
        if depth.waiting is None or depth.running is None
        else depth.due + depth.scheduled + depth.waiting + depth.dead
        for depth in counts.queues
    )


def _cost_of_gates(counts: gates.WaitingCounts | None) -> int:
    return COSTLY_ROWS if counts is None else sum(gate.jobs for gate in (counts.by_gate | counts.by_step).values())


async def _count_failures(conn: AsyncConnection, schema: str) -> list[failures.Failure]:
    """Return the failures without their texts, which must not stay in the database after their jobs are deleted."""
    latest = await failures.failures_async(conn, schema, limit=_MAX_FAILURES)
    return [failure._replace(message="", place="") for failure in latest]


DEPTHS: Final = CachedCount("depths", depths.Depths, depths.depths, _cost_of_depths)
GATES: Final = CachedCount("gates", gates.WaitingCounts | None, gates.count_waiting_async, _cost_of_gates)
OUTBOX: Final = CachedCount(
    "outbox", outbox_sql.OutboxState, outbox_sql.state_async, lambda result: result.pending + result.parked
)
FAILURES: Final = CachedCount(
    "failures",
    list[failures.Failure],
    _count_failures,
    lambda result: sum(failure.dead + failure.retried for failure in result),
)
