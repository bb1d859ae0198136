"""The state of the database and of the queue: numbers of jobs, dead rows, bloat, and what holds vacuum back.

    depths         jobs that wait, are scheduled, run or are dead, by queue     every count has a limit
    table_health   sizes, dead rows, bloat, vacuum; snapshots, slots            reads only statistics and catalogs

The parent uses this for /metrics at regular times. The doctor and the dashboard use it too.

Always true: every statement has a limit on the rows that it reads, so a queue of ten million jobs costs no more than a
small one. No answer holds the text of a query or the data of a job. Sizes and bloat are estimates from the server's
statistics. They show that something grows, but they are not exact.

Elsewhere: numbers of jobs for `supervisor status`, which marks lower bounds (status.py); connections
(db/connections/link.py).
"""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, Final

from psycopg import AsyncConnection, errors

from supervisor.db.fetch import rows

MOST_COUNTED: Final = 10_000
"""The most jobs that are counted per lane, separately for due and for scheduled jobs."""
LEAST_COUNTED: Final = 100
MOST_COUNTED_IN_ALL: Final = 200_000
"""The most jobs that are counted in all lanes together. With many lanes, the limit for each lane is lower."""
MOST_HOLDERS: Final = 20
OURS: Final = "pg-supervisor"
_PLANS: Final = (
    "select set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true), "
    "set_config('enable_sort', 'off', true), set_config('jit', 'off', true)"
)
_PATIENCE: Final = ", set_config('statement_timeout', %s, true)"


class HolderKind(StrEnum):
    """What keeps dead rows from being removed."""

    SESSION = "session"  # a transaction or a long query of a client
    STANDBY = "standby"  # a replica with hot_standby_feedback
    PREPARED = "prepared"  # a prepared transaction that was neither committed nor rolled back
    SLOT = "slot"  # a replication slot's xmin


@dataclass(frozen=True, slots=True)
class SnapshotHolder:
    """A session, standby, transaction or slot whose snapshot holds back vacuum in this database.

    Attributes:
        name: The session's application name, or the name of the prepared transaction or slot.
        age_s: Seconds since its transaction began. None if that is not known.
        xids: How many transactions have begun since then.
    """

    kind: HolderKind
    name: str
    pid: int | None
    user: str | None
    state: str | None
    began: datetime | None
    age_s: float | None
    xids: int | None

    @property
    def owner(self) -> str:
        """One of five words: "supervisor" for a session of this service, otherwise the kind."""
        return "supervisor" if self.kind is HolderKind.SESSION and self.name.startswith(OURS) else str(self.kind)


@dataclass(frozen=True, slots=True)
class Table:
    """One table. "history" stands for all of its partitions together.

    Attributes:
        rows, dead_rows: The numbers in the server's statistics.
        bytes: The size of the heap. total_bytes: the size with indexes and TOAST.
        bloat_bytes: How much larger the heap is than its rows need. None if it is not known (never analyzed).
        vacuumed_at, analyzed_at: The last time, by hand or automatic. None: never since the statistics began.
        xid_age: How many transactions have begun since the oldest row that is not frozen.
    """

    name: str
    rows: int
    dead_rows: int
    bytes: int
    total_bytes: int
    bloat_bytes: int | None
    vacuumed_at: datetime | None
    analyzed_at: datetime | None
    xid_age: int


@dataclass(frozen=True, slots=True)
class IndexFigures:
    """One index.

    Attributes:
        bloat_bytes: How much larger the index is than its rows need. None if it is not known.
        valid: False if a concurrent build is still working on the index, or has failed and left it behind.
        gain_bytes: How many bytes a rebuild would free now. None if it is not known.
    """

    table: str
    name: str
    bytes: int
    bloat_bytes: int | None
    valid: bool
    gain_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class Slot:
    """One replication slot of the server. retained_bytes is the size of the write-ahead log that it keeps."""

    name: str
    type: str
    database: str | None
    active: bool
    retained_bytes: int | None
    wal_status: str | None
    xids: int | None


@dataclass(frozen=True, slots=True)
class TableHealth:
    """The state of the queue's tables and of the server.

    Attributes:
        holders: What holds back vacuum. The one that holds back most comes first.
        notification_queue: The share of the server's notification queue that is in use, 0 to 1. At 1, every commit with
            a notification fails, in all databases of the server.
        xid_age, xid_limit: The age of the database's oldest transaction id, and the age at which vacuum against
            wrap-around begins.
        server_now: The server's clock, in seconds since 1970.
    """

    tables: tuple[Table, ...]
    indexes: tuple[IndexFigures, ...]
    holders: tuple[SnapshotHolder, ...]
    slots: tuple[Slot, ...]
    notification_queue: float
    connections: int
    max_connections: int
    autovacuum: bool
    xid_age: int
    xid_limit: int
    server_now: float

    def table(self, name: str) -> Table | None:
        """The table of that name."""
        return next((table for table in self.tables if table.name == name), None)

    @property
    def oldest(self) -> SnapshotHolder | None:
        """The holder that has held back vacuum for the longest time, among those whose age is known."""
        return max(
            (one for one in self.holders if one.age_s is not None), key=lambda one: one.age_s or 0.0, default=None
        )


@dataclass(slots=True)
class Depth:
    """The numbers of jobs of one queue. Every count stops at a limit.

    Attributes:
        waiting: Jobs in a step, at a gate or with a closed need. None if counting took too long; so is running.
        oldest_due_s: How many seconds the first due job has waited.
        oldest_running_s: How many seconds ago the oldest run started.
    """

    queue: str
    due: int = 0
    scheduled: int = 0
    waiting: int | None = 0
    running: int | None = 0
    dead: int = 0
    oldest_due_s: float | None = None
    oldest_running_s: float | None = None


@dataclass(frozen=True, slots=True)
class Depths:
    """All queues in use. *limit* is the most jobs counted per lane, separately for due and for scheduled jobs."""

    queues: tuple[Depth, ...] = ()
    limit: int = MOST_COUNTED
    lanes: int = 0


@dataclass(slots=True)
class _Found:
    by_queue: dict[str, Depth] = field(default_factory=dict)

    def __getitem__(self, queue: str) -> Depth:
        return self.by_queue.setdefault(queue, Depth(queue))


async def table_health(conn: AsyncConnection, schema: str, *, holders: int = MOST_HOLDERS) -> TableHealth:
    """Read the state of the queue's tables, and what keeps them from being vacuumed.

    Args:
        conn: In autocommit mode. Otherwise its own snapshot may be among the oldest.
        holders: The most holders to return.

    Raises:
        psycopg.Error: The server refused a statement. If a table is locked exclusively, the statement waits.
    """
    [server] = await rows(conn, schema, "health_server")
    return TableHealth(
        tables=tuple(Table(*row) for row in await rows(conn, schema, "health_tables")),
        indexes=await indexes(conn, schema),
        holders=tuple(
            SnapshotHolder(HolderKind(kind), name or "", *rest)
            for kind, name, *rest in await rows(conn, schema, "health_horizon", limit=holders)
        ),
        slots=tuple(Slot(*row) for row in await rows(conn, schema, "health_slots")),
        notification_queue=server[0],
        connections=server[1],
        max_connections=server[2],
        autovacuum=server[3],
        xid_age=server[4],
        xid_limit=server[5],
        server_now=server[6],
    )


async def indexes(conn: AsyncConnection, schema: str) -> tuple[IndexFigures, ...]:
    """The indexes of the queue's tables, except those of the history."""
    return tuple(IndexFigures(*row) for row in await rows(conn, schema, "health_indexes"))


async def depths(conn: AsyncConnection, schema: str, *, running_patience_s: float = 1.0) -> Depths:
    """Count the jobs of each queue that wait, run or are dead. Every count has a limit.

    The lanes are read from the table that the parents maintain. Counting running jobs and jobs at gates stops after
    *running_patience_s*: while an old snapshot keeps dead rows, it may have to read many of them.
    """
    found = _Found()
    async with conn.transaction():
        await conn.execute(_PLANS)
        [[lanes]] = await rows(conn, schema, "health_lanes")
        limit = max(LEAST_COUNTED, min(MOST_COUNTED, MOST_COUNTED_IN_ALL // max(1, lanes)))
        for queue, _, due, later, waited, in_steps, _ in await rows(conn, schema, "lane_depths", limit=limit):
            depth = found[queue]
            depth.due += due
            depth.scheduled += later - in_steps
            depth.waiting += in_steps
            if waited is not None:
                depth.oldest_due_s = max(waited, depth.oldest_due_s or 0.0)
    running: list[Any] | None = None
    waiting: list[Any] | None = None
    with suppress(errors.QueryCanceled):
        async with conn.transaction():
            await conn.execute(_PLANS + _PATIENCE, (f"{max(1, int(running_patience_s * 1000))}ms",))
            running = list(await rows(conn, schema, "health_running", limit=limit))
            waiting = list(await rows(conn, schema, "waiting_depths", limit=limit))
    for queue, count, since in running or ():
        found[queue].running, found[queue].oldest_running_s = count, since
    for queue, count in waiting or ():
        found[queue].waiting += count
    for depth in found.by_queue.values():
        depth.running = depth.running if running is not None else None
        depth.waiting = depth.waiting if waiting is not None else None
    for queue, count in await rows(conn, schema, "dead_depths", limit=MOST_COUNTED):
        found[queue].dead = count
    return Depths(tuple(found.by_queue[queue] for queue in sorted(found.by_queue)), limit, lanes)
