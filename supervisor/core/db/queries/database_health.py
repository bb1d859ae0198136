"""Queries for the health of the database: sizes, dead rows, bloat, and whatever holds back vacuum.

The parent runs them regularly for /metrics. The doctor and the dashboard use them too.

Always true: the statements read only statistics and catalogs, so a queue of ten million jobs costs no more than a small
one. No result contains query text or job data. Sizes and bloat are estimates from the server's statistics, good enough
to show growth.

Elsewhere: numbers of jobs (depths.py); connections (core/db/connections/link.py).
"""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Final

from psycopg import AsyncConnection

from supervisor.core.db.fetch import rows

MAX_HOLDERS: Final = 20
APPLICATION_NAME: Final = "pg-supervisor"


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
        """A label: "supervisor" for one of our own sessions, otherwise the kind."""
        return (
            "supervisor"
            if self.kind is HolderKind.SESSION and self.name.startswith(APPLICATION_NAME)
            else str(self.kind)
        )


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
class IndexStats:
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
class ReplicationSlot:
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
    indexes: tuple[IndexStats, ...]
    holders: tuple[SnapshotHolder, ...]
    slots: tuple[ReplicationSlot, ...]
    notification_queue: float
    connections: int
    max_connections: int
    autovacuum: bool
    xid_age: int
    xid_limit: int
    server_now: float

    def table(self, name: str) -> Table | None:
        return next((table for table in self.tables if table.name == name), None)

    @property
    def oldest(self) -> SnapshotHolder | None:
        """The holder that has held back vacuum for the longest time, among those whose age is known."""
        return max(
            (holder for holder in self.holders if holder.age_s is not None),
            key=lambda holder: holder.age_s or 0.0,
            default=None,
        )


async def table_health(conn: AsyncConnection, schema: str) -> TableHealth:
    """Read the state of the queue's tables, and what keeps them from being vacuumed.

    Args:
        conn: In autocommit mode. Otherwise its own snapshot may be among the oldest.

    Raises:
        psycopg.Error: The server refused a statement. If a table is locked exclusively, the statement waits.
    """
    [server] = await rows(conn, schema, "health_server")
    return TableHealth(
        tables=tuple(Table(*row) for row in await rows(conn, schema, "health_tables")),
        indexes=await indexes(conn, schema),
        holders=tuple(
            SnapshotHolder(HolderKind(kind), name or "", *columns)
            for kind, name, *columns in await rows(conn, schema, "health_horizon", limit=MAX_HOLDERS)
        ),
        slots=tuple(ReplicationSlot(*row) for row in await rows(conn, schema, "health_slots")),
        notification_queue=server[0],
        connections=server[1],
        max_connections=server[2],
        autovacuum=server[3],
        xid_age=server[4],
        xid_limit=server[5],
        server_now=server[6],
    )


async def indexes(conn: AsyncConnection, schema: str) -> tuple[IndexStats, ...]:
    """The indexes of the queue's tables, except those of the history."""
    return tuple(IndexStats(*row) for row in await rows(conn, schema, "health_indexes"))
