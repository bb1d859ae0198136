"""The state of the whole queue for `supervisor status`: numbers of jobs, supervisors, and the latest dead jobs.

Always true: every count has a limit, so a queue of ten million jobs costs no more than a small one. Plans are pinned,
so missing or old statistics cannot turn a statement into a table scan.

Elsewhere: the connection and its errors, single jobs (operator.py); output (cli/status.py).
"""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import Connection, errors
from psycopg.rows import class_row

from supervisor.db.fetch import FetchedRow, rows_sync
from supervisor.db.queries import queues as queues_sql
from supervisor.db.statements import statement

MOST_COUNTED: Final = 10_000
"""The most jobs that are counted per lane. There may be more."""
_PATIENCE: Final = "2s"
PLANS: Final = (
    "select set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), "
    "set_config('enable_sort', 'off', true), set_config('jit', 'off', true)"
)
"""Makes the server use the indexes for the rest of a transaction."""


@dataclass(slots=True)
class QueueDepth:
    """The numbers of jobs of one queue.

    Attributes:
        scheduled: Jobs that are due later. Those at a gate are waiting too.
        waiting: Jobs in a step, at a gate or with a closed need. None if counting took too long; so is running.
        oldest_due_s: How many seconds the first due job has waited.
        at_least: The names of the counts that are lower bounds.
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


def depths(conn: Connection, schema: str, *, most: int = MOST_COUNTED, running: bool = True) -> list[QueueDepth]:
    """Count the jobs of every queue in use. The queues are sorted by name, and every count has a limit.

    Args:
        most: The most jobs that are counted per lane.
        running: Whether to count running jobs too. Otherwise their number is None.
    """
    register_lanes(conn, schema)
    found: dict[str, QueueDepth] = {}
    with conn.transaction():
        conn.execute(PLANS)
        for queue, _, due, later, waited, in_steps, more in rows_sync(conn, schema, "lane_depths", limit=most + 1):
            depth = found.setdefault(queue, QueueDepth(queue, running=0 if running else None))
            depth.due += min(due, most)
            depth.scheduled += min(later - in_steps, most)
            depth.waiting += min(in_steps, most)
            if waited is not None:
                depth.oldest_due_s = max(waited, depth.oldest_due_s or 0.0)
            for name, capped in (("due", due > most), ("scheduled", later > most), ("waiting", more)):
                if capped and name not in depth.at_least:
                    depth.at_least.append(name)
    if running:
        counts = _patiently(conn, schema, "running_depths", MOST_COUNTED + 1)
        for queue, count in counts or ():
            found.setdefault(queue, QueueDepth(queue)).running = count
        for depth in found.values():
            depth.running = depth.running if counts is not None else None
    parked = _patiently(conn, schema, "waiting_depths", most + 1)
    for depth in found.values():
        depth.waiting = depth.waiting if parked is not None else None
    for queue, count in parked or ():
        depth = found.setdefault(queue, QueueDepth(queue, running=0 if running else None))
        depth.waiting = (depth.waiting or 0) + min(count, most)
        if count > most and "waiting" not in depth.at_least:
            depth.at_least.append("waiting")
    at_gates = _patiently(conn, schema, "later_at_gates", MOST_COUNTED + 1) if parked else []
    for queue, count, more in [(queue, 0, True) for queue, _ in parked or ()] if at_gates is None else at_gates:
        depth = found.setdefault(queue, QueueDepth(queue, running=0 if running else None))
        depth.scheduled += min(count, most)
        if (more or count > most) and "scheduled" not in depth.at_least:
            depth.at_least.append("scheduled")
    for queue, count in rows_sync(conn, schema, "dead_depths", limit=MOST_COUNTED + 1):
        depth = found.setdefault(queue, QueueDepth(queue, running=0 if running else None))
        depth.dead = min(count, MOST_COUNTED)
        if count > MOST_COUNTED:
            depth.at_least.append("dead")
    for one in queues_sql.settings(conn, schema):
        depth = found.setdefault(one.name, QueueDepth(one.name))
        depth.paused = one.paused
        depth.max_running = one.max_running
        depth.rate_limit, depth.rate_period_s = one.rate_limit, one.rate_period_s
    return [found[queue] for queue in sorted(found)]


def register_lanes(conn: Connection, schema: str) -> None:
    """Register lanes that are missing in the table of lanes.

    Usually the parents do this. If no supervisor runs, this call does it. It has no effect in a read-only session,
    or for a login with none of the roles that may look.
    """
    with suppress(errors.InsufficientPrivilege, errors.ReadOnlySqlTransaction), conn.transaction():
        conn.execute(statement("discover", schema))


def _patiently(conn: Connection, schema: str, name: str, limit: int) -> list[FetchedRow] | None:
    """The rows of a statement that many dead rows can make slow. None if it took too long."""
    try:
        with conn.transaction():
            conn.execute(PLANS + ", set_config('statement_timeout', %s, true)", (_PATIENCE,))
            return rows_sync(conn, schema, name, limit=limit)
    except errors.QueryCanceled:
        return None


def ended(conn: Connection, schema: str) -> EndedCounts:
    """Count the jobs that have ended. Every count has a limit."""
    found = EndedCounts()
    [counts] = rows_sync(conn, schema, "ended_depths", limit=MOST_COUNTED + 1)
    for name, count in zip(("dead", "cancelled", "done"), counts, strict=True):
        setattr(found, name, min(count, MOST_COUNTED))
        if count > MOST_COUNTED:
            found.at_least.append(name)
    return found


def parents(conn: Connection, schema: str) -> list[ParentRow]:
    """The supervisors. Those that run come first."""
    return [ParentRow(*row) for row in rows_sync(conn, schema, "parents")]


def set_slots(conn: Connection, schema: str, slots: int | None, service: str | None) -> None:
    """Change how many jobs each worker runs at a time; None: as the settings say. *service* None means all."""
    rows_sync(conn, schema, "set_slots", slots=slots, service=service)


def recent_dead(conn: Connection, schema: str, *, limit: int) -> list[DeadJob]:
    """The latest dead jobs, the last one first."""
    with conn.cursor(row_factory=class_row(DeadJob)) as cur:
        return cur.execute(statement("recent_dead", schema), {"limit": limit}).fetchall()
