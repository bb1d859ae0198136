"""The state of the whole queue for `supervisor status`: numbers of jobs, supervisors, and the latest dead jobs.

Always true: every count has a limit, so a queue of ten million jobs costs no more than a small one. Plans are pinned,
so missing or old statistics cannot turn a statement into a table scan.

Elsewhere: counting (depths.py); the connection and its errors, single jobs (operator.py); output (tools/cli/status.py).
"""

import sys
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from psycopg import Connection, errors
from psycopg.rows import class_row

from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.queries import figures
from supervisor.core.db.queries.depths import MAX_COUNTED, MAX_COUNTED_TOTAL, PLANS, Depth, depths_sync
from supervisor.core.db.statements import statement
from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.model.claims import ServedQueues


@dataclass(slots=True)
class QueueDepth:
    """The numbers of jobs of one queue.

    Attributes:
        scheduled: Jobs that are due later. Those at a gate also count as waiting.
        waiting: Jobs that wait in a step, at a gate or for a dependency. None, like `running`, if counting timed out.
        oldest_due_s: How many seconds the first due job has waited.
        at_least: The names of the counts that are lower bounds.
        counted_s_ago: The age of the counts if they came from the cache, or None if they are fresh.
        due_estimate, due_margin: The estimated number of due jobs, if `due` is a lower bound. See `depths.Depth`.
    """

    queue: str
    due: int = 0
    scheduled: int = 0
    waiting: int | None = 0
    running: int | None = 0
    dead: int = 0
    oldest_due_s: float | None = None
    paused: bool = False
    max_running: int | None = None
    rate_limit: int | None = None
    rate_period_s: float | None = None
    at_least: list[str] = field(default_factory=list)
    counted_s_ago: float | None = None
    due_estimate: int | None = None
    due_margin: int = 0
    max_per_worker: int | None = None


@dataclass(slots=True)
class EndedCounts:
    """The numbers of jobs that have ended. `at_least` has the names of the counts that are lower bounds."""

    dead: int = 0
    cancelled: int = 0
    done: int = 0
    at_least: list[str] = field(default_factory=list)


class ParentRow(NamedTuple):
    """A supervisor, as it last reported. `expires_in_s` is below 0 if its next report is overdue.

    `slots_set` is how many slots an operator has set for its workers.
    """

    name: str
    host: str
    pid: int
    version: str
    state: str
    detail: dict[str, Any]
    started_at: datetime
    alive: bool
    expires_in_s: float
    id: int
    slots_set: int | None = None

    @property
    def served_queues(self) -> ServedQueues:
        """The queues that it takes jobs from."""
        return ServedQueues.reported(self.detail)

    @property
    def beat_problem(self) -> tuple[str, float] | None:
        """Why its Celery beat does not work, and for how many seconds. None if it works, or has none."""
        match self.detail:
            case {"celery_beat": {"problem": str(problem), "for_s": int(seconds)}} if self.alive:
                return problem, seconds
        return None

    @property
    def quarantined(self) -> dict[str, str]:
        """Its quarantined kinds, each with the cause: timeout or crash."""
        match self.detail:
            case {"quarantined": dict(kinds)} if self.alive:
                return {str(kind): str(cause) for kind, cause in kinds.items()}
        return {}

    @property
    def start_errors(self) -> dict[str, str]:
        """The kinds whose `min_processes` it cannot start, each with the error."""
        match self.detail:
            case {"start_errors": dict(errors)} if self.alive:
                return {str(kind): str(error) for kind, error in errors.items()}
        return {}

    @property
    def start_problems(self) -> list[str]:
        """A sentence for each sort of process that it cannot start, with the error at its end."""
        subject, errors = f"Supervisor {self.name} on {self.host}", self.start_errors
        problems = [f"{subject} cannot start the min_processes of {kind}: {error}" for kind, error in errors.items()]
        match self.detail:
            case {"start_failure": str(error)} if self.alive and error and error not in errors.values():
                problems.append(f"{subject} could not start an extra worker, so isolated jobs may wait: {error}")
        return problems


def kinds_that_cannot_start(supervisors: list[ParentRow]) -> set[str]:
    """The kinds whose `min_processes` fail to start in every running supervisor that has their handler."""
    kinds = {kind for supervisor in supervisors for kind in supervisor.start_errors}
    for supervisor in supervisors:
        match supervisor.detail:
            case {"capacities": dict(capacities)} if supervisor.alive:  # it has an entry for each isolated kind
                kinds -= capacities.keys() - supervisor.start_errors.keys()
    return kinds


def schedules_are_off(supervisors: list[ParentRow]) -> bool:
    """Whether supervisors are running, but none of them fires schedules."""
    firing = [supervisor.detail.get("fires_schedules", True) for supervisor in supervisors if supervisor.alive]
    return bool(firing) and not any(firing)


@dataclass(frozen=True, slots=True)
class DeadJob:
    """A line of the list of the latest dead jobs."""

    id: int
    kind: str
    queue: str
    reason: str
    attempts: int
    crashes: int
    finished_at: datetime
    last_error: str | None


def depths(
    conn: Connection,
    schema: str,
    *,
    max_per_lane: int = MAX_COUNTED,
    max_total: int = MAX_COUNTED_TOTAL,
    running: bool = True,
    fresh: bool = False,
    use_cache: bool = True,
) -> list[QueueDepth]:
    """Return the numbers of jobs of every queue in use, sorted by name. Cached counts are used if available.

    Args:
        max_per_lane: The most jobs to count per lane; *max_total*: in all lanes together.
        running: Whether running jobs are needed too. Otherwise their number may be None.
        fresh: Count in any case, and up to *max_per_lane* in each lane.
        use_cache: If False, count in any case, within the usual limits.
    """
    cached = figures.DEPTHS.read_cached(conn, schema) if use_cache and not fresh else None
    if cached is None:
        register_lanes(conn, schema)
        counts = depths_sync(
            conn, schema, max_per_lane=max_per_lane, max_total=sys.maxsize if fresh else max_total, running=running
        )
        by_queue = {depth.queue: _to_queue_depth(depth, None) for depth in counts.queues}
    else:
        by_queue = {depth.queue: _to_queue_depth(depth, cached[1]) for depth in cached[0].queues}
    for settings in queues_sql.settings(conn, schema):
        depth = by_queue.setdefault(settings.name, QueueDepth(settings.name))
        depth.paused = settings.paused
        depth.max_running, depth.max_per_worker = settings.max_running, settings.max_per_worker
        depth.rate_limit, depth.rate_period_s = settings.rate_limit, settings.rate_period_s
    return [by_queue[queue] for queue in sorted(by_queue)]


def _to_queue_depth(depth: Depth, age_s: float | None) -> QueueDepth:
    return QueueDepth(
        depth.queue,
        due=depth.due,
        scheduled=depth.scheduled + depth.later_at_gates,
        waiting=depth.waiting,
        running=depth.running,
        dead=depth.dead,
        oldest_due_s=depth.oldest_due_s,
        at_least=list(dict.fromkeys("scheduled" if name == "later_at_gates" else name for name in depth.at_least)),
        counted_s_ago=age_s,
        due_estimate=depth.due_estimate,
        due_margin=depth.due_margin,
    )


def register_lanes(conn: Connection, schema: str) -> None:
    """Register lanes that are missing in the table of lanes.

    Running supervisors normally do this. It has no effect in a read-only session, or for a role without the privilege.
    """
    with suppress(errors.InsufficientPrivilege, errors.ReadOnlySqlTransaction), conn.transaction():
        conn.execute(statement("discover", schema))


def count_ended(conn: Connection, schema: str) -> EndedCounts:
    """Count the jobs that have ended. Every count has a limit."""
    totals = EndedCounts()
    with conn.transaction():
        conn.execute(PLANS)
        [counts] = rows_sync(conn, schema, "ended_depths", limit=MAX_COUNTED + 1)
    for name, count in zip(("dead", "cancelled", "done"), counts, strict=True):
        setattr(totals, name, min(count, MAX_COUNTED))
        if count > MAX_COUNTED:
            totals.at_least.append(name)
    return totals


def parents(conn: Connection, schema: str) -> list[ParentRow]:
    """The supervisors. Those that run come first."""
    return [ParentRow(*row) for row in rows_sync(conn, schema, "parents")]


def set_slots(conn: Connection, schema: str, slots: int | None, service: str | None) -> None:
    """Change how many jobs each worker runs at a time; None: as the settings say. *service* None means all."""
    rows_sync(conn, schema, "set_slots", slots=slots, service=service)


def recent_dead(conn: Connection, schema: str, *, limit: int) -> list[DeadJob]:
    """The latest dead jobs, the last one first."""
    with conn.transaction(), conn.cursor(row_factory=class_row(DeadJob)) as cur:
        conn.execute(PLANS)
        return cur.execute(statement("recent_dead", schema), {"limit": limit}).fetchall()
