"""Caches expensive counts in the table `figure`, so that one supervisor computes them for all readers.

    a supervisor counts --it has read many rows--> the table figure --> other supervisors, `status`, the dashboard

There is no leader: the first supervisor that finds a figure older than its interval refreshes it.

Large numbers of jobs that cannot start are counted less often still: scheduled jobs, parked jobs, and the due jobs of
paused queues. Their counts have a row of their own, from which they are copied into each refresh of the depths. Other
due jobs, running and dead jobs, and all ages are read at every refresh.

Always true: a cached figure comes with the age of its refresh. Cheap counts are not cached, and without a recent figure
the reader counts. So a small database shows each change at once, and no reader sees a figure that has outlived the
supervisors by more than a minute.

Elsewhere: when supervisors count (parent/reporting/metrics_refresh.py); the other rows of the table (backlog.py).
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from itertools import accumulate
from typing import Any, Final, get_args

from psycopg import AsyncConnection, Connection
from pydantic import TypeAdapter, ValidationError

from supervisor.core.db.fetch import FetchedRow, execute, rows, rows_sync
from supervisor.core.db.queries import depths, failures, gates
from supervisor.core.db.queries.parent import settled_pauses
from supervisor.outbox.queries import operator as outbox_sql

COSTLY_ROWS: Final = 5_000
_ROWS_PER_LANE: Final = 25  # what the look-ups for an empty lane cost
_MAX_FAILURES: Final = 100
_MAX_AGE_S: Final = 60.0
_WAITING_ROWS_PER_REFRESH: Final = 1_000  # the average that large counts aim at; small counts may read as many
_MAX_REUSES: Final = 30
_MAX_REUSE_S: Final = 300.0


@dataclass(frozen=True)
class CacheEntry[T]:
    """A row of the cache. *cost* estimates the rows that were read for a result."""

    name: str
    result_type: Any
    cost: Callable[[T], int]
    max_age_s: float = field(default=_MAX_AGE_S, kw_only=True)

    @cached_property
    def _json(self) -> TypeAdapter[T]:
        return TypeAdapter(self.result_type)

    def read_cached(self, conn: Connection, schema: str) -> tuple[T, float] | None:
        """Return the cached value and its age in seconds, or None if the caller must count."""
        return self._parse(rows_sync(conn, schema, "figure", name=self.name))

    async def read_cached_async(self, conn: AsyncConnection, schema: str) -> tuple[T, float] | None:
        """Do what `read_cached` does, on an async connection."""
        return self._parse(await rows(conn, schema, "figure", name=self.name))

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
        parameters = {"name": self.name, "value": value, "good_s": min(good_s, self.max_age_s)}
        await execute(conn, schema, "share_figure", **parameters)

    def is_costly(self, result: T) -> bool:
        """Whether the count is expensive enough to cache."""
        return self.cost(result) >= COSTLY_ROWS

    def _parse(self, figure_rows: list[FetchedRow]) -> tuple[T, float] | None:
        try:
            return (self._json.validate_json(figure_rows[0][0]), figure_rows[0][1]) if figure_rows else None
        except ValidationError:  # another release has stored a different format
            return None


@dataclass(frozen=True)
class CachedCount[T](CacheEntry[T]):
    """A figure, and the function that counts it."""

    count: Callable[[AsyncConnection, str], Awaitable[T]]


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


DEPTHS: Final = CachedCount("depths", depths.Depths, _cost_of_depths, depths.depths)
GATES: Final = CachedCount("gates", gates.WaitingCounts | None, _cost_of_gates, gates.count_waiting_async)
OUTBOX: Final = CachedCount(
    "outbox", outbox_sql.OutboxState, lambda result: result.pending + result.parked, outbox_sql.state_async
)
FAILURES: Final = CachedCount(
    "failures",
    list[failures.Failure],
    lambda result: sum(failure.dead + failure.retried for failure in result),
    _count_failures,
)


@dataclass(frozen=True, slots=True)
class _LargeCounts:
    """Counts of jobs that cannot start, and the pauses on which those of due jobs depend."""

    counts: list[tuple[depths.Part, depths.Depth]]
    pauses: dict[str, float]

    def jobs(self) -> int:
        return sum(depth.jobs_in(part) for part, depth in self.counts)


def depths_for_supervisor(every_s: float) -> CachedCount[depths.Depths]:
    """Return DEPTHS for a supervisor that refreshes them *every_s*, and reuses large counts of waiting jobs."""
    return replace(DEPTHS, count=partial(_refresh_depths, every_s=every_s))


async def _refresh_depths(conn: AsyncConnection, schema: str, *, every_s: float) -> depths.Depths:
    if cached := await _LARGE_COUNTS.read_cached_async(conn, schema):
        large, age_s = cached
        is_recent = age_s < every_s * min(_MAX_REUSES, large.jobs() / _WAITING_ROWS_PER_REFRESH)
        if is_recent and (result := await _count_the_rest(conn, schema, large)):
            return result
    pauses = await settled_pauses(conn, schema)
    result = await depths.depths(conn, schema, probed={})
    large = _large_counts(result, pauses)
    if cached or _LARGE_COUNTS.is_costly(large):
        await _LARGE_COUNTS.update_cache(conn, schema, large, _MAX_REUSE_S)
    if not _LARGE_COUNTS.is_costly(large):
        return result
    # Without the large counts, due jobs get more of the budget. Their number must not dip whenever those are renewed.
    return await _count_the_rest(conn, schema, large) or result


def _large_counts(result: depths.Depths, pauses: dict[str, float]) -> _LargeCounts:
    """Select the counts to reuse: those of jobs that cannot start, except as many small ones as a refresh can read."""
    counts = [
        (part, depth)
        for depth in result.queues
        for part in get_args(depths.Part)
        if part != "due" or (depth.queue in pauses and depth.running == 0)
    ]
    counts.sort(key=lambda count: count[1].jobs_in(count[0]))
    totals = accumulate(depth.jobs_in(part) for part, depth in counts)
    large = [count for count, total in zip(counts, totals, strict=True) if total > _WAITING_ROWS_PER_REFRESH]
    return _LargeCounts(large, {depth.queue: pauses[depth.queue] for part, depth in large if part == "due"})


async def _count_the_rest(conn: AsyncConnection, schema: str, large: _LargeCounts) -> depths.Depths | None:
    """Count what *large* lacks, and combine the two. Return None if one of its queues was resumed or emptied."""
    if large.pauses and large.pauses.items() - (await settled_pauses(conn, schema)).items():
        return None
    probed: dict[depths.Part, list[str]] = {}
    for part, earlier in large.counts:
        probed.setdefault(part, []).append(earlier.queue)
    result = await depths.depths(conn, schema, probed)
    by_queue = {depth.queue: depth for depth in result.queues}
    for part, earlier in large.counts:
        depth = by_queue.get(earlier.queue)
        if depth is None or not depth.jobs_in(part):
            return None
        depth.copy_from(earlier, part)
    return result


_LARGE_COUNTS: Final = CacheEntry("large counts", _LargeCounts, _LargeCounts.jobs, max_age_s=_MAX_REUSE_S)
