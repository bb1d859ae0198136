"""Counts the jobs of each queue, for /metrics, `supervisor status`, the dashboard and Django's admin.

Each status has a budget of rows, which the lanes share. If only a few lanes exhaust their share, they are counted again
with the whole budget. Due jobs beyond the budget are estimated from a sample of the table.

Always true: a count is exact, a lower bound listed in `at_least`, or None. A queue of ten million jobs costs no more
than a small one. Plans are pinned, so missing or stale statistics cannot turn a statement into a table scan.

Elsewhere: sharing counts between supervisors (figures.py).
"""

import json
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, cast

from psycopg import AsyncConnection, Connection, errors

from supervisor.core.db.fetch import FetchedRow, execute, rows, rows_sync

Part = Literal["due", "later", "parked"]
"""The three parts of a lane, in the order of its index."""

MAX_COUNTED: Final = 10_000
"""The most jobs of one status that are counted per lane."""
MIN_COUNTED: Final = 100
"""The smallest limit that a lane gets, however many lanes share the budget."""
MAX_COUNTED_TOTAL: Final = 200_000
"""The most jobs of one status that are counted in all lanes together, unless there are thousands of lanes."""
_SAMPLED_PAGES: Final = 1_024
_MIN_PAGES: Final = 8  # sampled pages with due jobs of a queue; fewer give no useful estimate
PLANS: Final = (
    "select set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), "
    "set_config('enable_sort', 'off', true), set_config('jit', 'off', true)"
)
"""Makes the server use the indexes for the rest of a transaction."""


def plans_with_timeout(timeout_s: float = 2.0) -> bytes:
    """Return PLANS with a timeout of at most half the session's. A longer wait would be mistaken for an outage."""
    half = "500 * nullif(extract(epoch from current_setting('statement_timeout')::interval), 0)"
    return f"{PLANS}, set_config('statement_timeout', ceil(least({timeout_s * 1000}, {half}))::text, true)".encode()


@dataclass(slots=True)
class Depth:
    """The numbers of jobs of one queue.

    Attributes:
        scheduled: Jobs that are due later, and wait for nothing else.
        waiting: Jobs that wait in a step, at a gate or for a dependency. None, like `running`, if counting timed out.
        later_at_gates: The waiting jobs that are at a gate and also due later.
        oldest_due_s: How many seconds the first due job has waited.
        oldest_running_s: How many seconds ago the oldest run started.
        at_least: The names of the counts that are lower bounds.
        due_estimate: The estimated number of due jobs, if `due` is a lower bound. None if the sample has too few.
        due_margin: The estimate's margin of error, in jobs.
        later_in_steps: The waiting jobs that are not parked, because their step ends at a known time.
    """

    queue: str
    due: int = 0
    scheduled: int = 0
    waiting: int | None = 0
    running: int | None = 0
    dead: int = 0
    later_at_gates: int = 0
    oldest_due_s: float | None = None
    oldest_running_s: float | None = None
    at_least: list[str] = field(default_factory=list)
    due_estimate: int | None = None
    due_margin: int = 0
    later_in_steps: int = field(default=0, compare=False)

    def jobs_in(self, part: Part) -> int:
        """How many jobs were counted in *part* of the queue's lanes."""
        if part == "parked":
            return 0 if self.waiting is None else self.waiting - self.later_in_steps
        return self.due if part == "due" else self.scheduled + self.later_in_steps

    def copy_from(self, other: Depth, part: Part) -> None:
        """Replace the counts of *part* with those of *other*."""
        parked = (other if part == "parked" else self).jobs_in("parked")
        if part == "due":
            self.due, self.due_estimate, self.due_margin = other.due, other.due_estimate, other.due_margin
            names = ("due", "running")
        elif part == "later":
            self.scheduled, self.later_in_steps = other.scheduled, other.later_in_steps
            names = ("scheduled", "waiting")
        else:
            self.later_at_gates = other.later_at_gates
            names = ("waiting", "later_at_gates")
        if self.waiting is not None:
            self.waiting = parked + self.later_in_steps
        self.at_least += [name for name in names if name in other.at_least and name not in self.at_least]

    def add(self, name: str, jobs: int, limit: int, *, more: bool = False) -> None:
        """Add *jobs*, up to *limit*, to the count *name*. *more*: there may be others."""
        setattr(self, name, getattr(self, name) + min(jobs, limit))
        if (more or jobs > limit) and name not in self.at_least:
            self.at_least.append(name)


@dataclass(frozen=True, slots=True)
class Depths:
    """All queues in use, by name. *limit* is the most due jobs, and the most scheduled ones, counted per lane."""

    queues: tuple[Depth, ...] = ()
    limit: int = MAX_COUNTED
    lanes: int = 0


class _Query(NamedTuple):
    """A statement to run. One that dead rows can slow down has a *short_timeout*, and may yield None."""

    name: str
    limit: int
    short_timeout: bool


type _Counting[T] = Generator[_Query, list[FetchedRow] | None, T]


class _ByQueue(dict[str, Depth]):
    def __missing__(self, queue: str) -> Depth:
        return self.setdefault(queue, Depth(queue))


async def depths(conn: AsyncConnection, schema: str, probed: Mapping[Part, list[str]] | None = None) -> Depths:
    """Count the jobs of the lanes that are registered, and all dead ones.

    *probed* names queues for each part. There, counting stops at the first job of each lane. Inside a caller's
    transaction, that lasts until *probed* is given again.
    """
    counting = _count(MAX_COUNTED, MAX_COUNTED_TOTAL, running=True)
    query = _advance(counting, None)
    while isinstance(query, _Query):
        short_timeout = query.short_timeout
        try:
            async with conn.transaction():
                await conn.execute(plans_with_timeout() if short_timeout else PLANS)
                if probed is not None:
                    await execute(conn, schema, "probe_queues", queues=json.dumps(probed))
                while isinstance(query, _Query) and query.short_timeout == short_timeout:
                    query = _advance(counting, await rows(conn, schema, query.name, limit=query.limit))
        except errors.QueryCanceled:
            if not short_timeout or isinstance(query, Depths):
                raise
            query = _advance(counting, None)
    return query


def depths_sync(conn: Connection, schema: str, *, max_per_lane: int, max_total: int, running: bool) -> Depths:
    """Like `depths`, counting up to *max_per_lane* and *max_total* jobs, and running jobs if *running*."""
    counting = _count(max_per_lane, max_total, running=running)
    query = _advance(counting, None)
    while isinstance(query, _Query):
        short_timeout = query.short_timeout
        try:
            with conn.transaction():
                conn.execute(plans_with_timeout() if short_timeout else PLANS)
                while isinstance(query, _Query) and query.short_timeout == short_timeout:
                    query = _advance(counting, rows_sync(conn, schema, query.name, limit=query.limit))
        except errors.QueryCanceled:
            if not short_timeout or isinstance(query, Depths):
                raise
            query = _advance(counting, None)
    return query


def _advance(counting: _Counting[Depths], result: list[FetchedRow] | None) -> _Query | Depths:
    try:
        return counting.send(result)
    except StopIteration as end:
        return cast(Depths, end.value)


def _count(max_per_lane: int, max_total: int, *, running: bool) -> _Counting[Depths]:
    by_queue = _ByQueue()
    lanes = sum(row[0] for row in (yield _Query("health_lanes", 0, False)) or ())

    queued, due_limit = yield from _count_within_budget(
        "lane_depths", lanes, max_per_lane, max_total, lambda row, limit: max(row[2:4]) > limit, short_timeout=False
    )
    for queue, _, due, later, waited_s, in_steps, has_more in queued or ():
        depth = by_queue[queue]
        depth.add("due", due, due_limit)
        depth.add("scheduled", later - in_steps, due_limit, more=later > due_limit)
        depth.add("waiting", in_steps, due_limit, more=has_more)
        depth.later_in_steps += min(in_steps, due_limit)
        if waited_s is not None:
            depth.oldest_due_s = max(waited_s, depth.oldest_due_s or 0.0)

    if any("due" in depth.at_least for depth in by_queue.values()):
        for queue, jobs, pages in (yield _Query("sampled_due", _SAMPLED_PAGES, True)) or ():
            if queue in by_queue and "due" in (depth := by_queue[queue]).at_least and pages >= _MIN_PAGES:
                depth.due_estimate = max(jobs, depth.due)
                depth.due_margin = max(jobs // 100, 2 * jobs // pages)

    claimed = None
    if running:
        claimed, limit = yield from _count_within_budget(
            "health_running", lanes, MAX_COUNTED, max_total, lambda row, _: row[3]
        )
        for queue, jobs, ran_s, has_more in claimed or ():
            by_queue[queue].add("running", jobs, limit, more=has_more)
            if ran_s is not None:
                by_queue[queue].oldest_running_s = max(ran_s, by_queue[queue].oldest_running_s or 0.0)

    parked, limit = yield from _count_within_budget(
        "waiting_depths", lanes, max_per_lane, max_total, lambda row, limit: row[1] > limit
    )
    for queue, jobs in parked or ():
        by_queue[queue].add("waiting", jobs, limit)
    at_gates = parked
    if parked:  # each of these rows costs several look-ups
        at_gates, limit = yield from _count_within_budget(
            "later_at_gates", len(parked), MAX_COUNTED, max_total // 4, lambda row, _: row[2]
        )
    for queue, jobs, has_more in [(queue, 0, True) for queue in by_queue] if at_gates is None else at_gates:
        by_queue[queue].add("later_at_gates", jobs, limit, more=has_more)

    # Queues with dead jobs may have no lane any more, so their number is not known: begin with the least share.
    dead, limit = yield from _count_within_budget(
        "dead_depths", max_total, MAX_COUNTED, max_total, lambda row, limit: row[1] > limit
    )
    for queue, jobs in dead or ():
        by_queue[queue].add("dead", jobs, limit)

    for depth in by_queue.values():
        depth.add("dead", 0, 0, more=dead is None)
        depth.running = None if claimed is None else depth.running
        depth.waiting = None if parked is None else depth.waiting
    return Depths(tuple(by_queue[queue] for queue in sorted(by_queue)), due_limit, lanes)


def _count_within_budget(
    name: str,
    lanes: int,
    max_per_lane: int,
    max_total: int,
    is_truncated: Callable[[FetchedRow, int], bool],
    *,
    short_timeout: bool = True,
) -> _Counting[tuple[list[FetchedRow] | None, int]]:
    """Run the statement *name* within the budget *max_total*. Return its rows, and the limit of each count."""

    def share(lane_count: int) -> int:
        return min(max_per_lane, max(MIN_COUNTED, max_total // max(1, lane_count)))

    limit = share(lanes)
    result = yield _Query(name, limit + 1, short_timeout)
    truncated = sum(is_truncated(row, limit) for row in result or ())
    if truncated and share(truncated) >= min(max_per_lane, 2 * limit) > limit:
        recount = yield _Query(name, share(truncated) + 1, short_timeout)
        if recount is not None:
            return recount, share(truncated)
    return result, limit
