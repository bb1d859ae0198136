"""The statements for rebuilding an index, with one typed function for each. A rebuild has a connection of its own.

    connect_with_rebuild_lock --> lead --> rights --> obstacles --> reindex   on that connection
    record_rebuild, find_blocked_session                                      on another, during and after the rebuild

Always true: a rebuild has a time limit for each lock and for the whole statement. If the caller stops waiting, it
closes the connection, and the server ends the statement within about a second. Nothing is rebuilt through a transaction
pooler, because the settings of the session would also apply to other clients.

Elsewhere: which index is rebuilt, and when (service/parent/maintenance/reindex.py); sizes (database_health.py).
"""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

from psycopg import AsyncConnection, errors, sql

from supervisor.core.db.connections.link import connect, is_pooled, service_conninfo
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.fetch import execute, rows
from supervisor.core.db.queries.database_health import APPLICATION_NAME, IndexStats, indexes
from supervisor.core.db.schema.rights import TABLES

_LEFTOVER_NAME: Final = re.compile(r"(.+)_cc(?:new|old)\d*")
# In PostgreSQL 14.0 to 14.3 a concurrent build could leave rows out of the index.
_CORRUPTING_VERSIONS: Final = range(14_00_00, 14_00_04)


class LastRebuild(NamedTuple):
    """The last rebuild of an index.

    Attributes:
        outcome: begun (it is still running, or its supervisor was killed), failed or done.
        next_s: Seconds until the index may be rebuilt again; negative if that time has passed.
        wait_s: The total interval before the next rebuild.
        before_bytes, after_bytes: The size before and after it. after_bytes is None if the rebuild did not succeed.
    """

    name: str
    outcome: str
    next_s: float
    wait_s: float
    before_bytes: int
    after_bytes: int | None


class Rights(NamedTuple):
    """What this role may do with a table's indexes on this server."""

    version: int
    standby: bool
    role: str
    may_rebuild: bool
    may_drop: bool

    @property
    def may_corrupt_index(self) -> bool:
        """Whether a concurrent build on this server may leave rows out of the index."""
        return self.version in _CORRUPTING_VERSIONS


class Obstacle(NamedTuple):
    """Something that a rebuild would wait for: a lock, another build, a prepared transaction or a transaction.

    Attributes:
        key: Identifies the obstacle, so that a later check recognises the same one.
        age_s: Seconds since the transaction began. None if that is not known.
    """

    kind: str
    key: str
    name: str | None
    pid: int | None
    age_s: float | None


class IndexInventory(NamedTuple):
    """The indexes of the queue's own tables, and what failed rebuilds have left behind.

    `leftovers` has pairs: the index that was left behind, and the name of the index that was to be rebuilt.
    """

    indexes: tuple[IndexStats, ...]
    leftovers: tuple[tuple[IndexStats, str], ...]


async def index_inventory(conn: AsyncConnection, schema: str) -> IndexInventory:
    """Read the indexes. A rebuild that still runs looks like one that failed; `obstacles` tells the two apart."""
    queue_indexes = [index for index in await indexes(conn, schema) if index.table in TABLES]
    valid = {(index.table, index.name) for index in queue_indexes if index.valid}
    leftovers = [
        (index, name[1])
        for index in queue_indexes
        if not index.valid and (name := _LEFTOVER_NAME.fullmatch(index.name)) and (index.table, name[1]) in valid
    ]
    return IndexInventory(tuple(index for index in queue_indexes if index.valid), tuple(leftovers))


@asynccontextmanager
async def connect_with_rebuild_lock(
    conninfo: str, schema: str, *, connect_timeout_s: float, lock_s: float, work_s: float
) -> AsyncIterator[ServiceConnection | None]:
    """Open a connection that holds the exclusive lock for rebuilding indexes, and close it afterwards.

    Yields None if another supervisor holds that lock.

    Args:
        lock_s: The longest wait for one lock, or for one transaction.
        work_s: The longest time for one statement.

    Raises:
        DatabaseUnavailable: No connection could be opened.
        Pooled: The address leads through a transaction pooler.
    """
    conn = await connect(
        service_conninfo(conninfo, f"{APPLICATION_NAME} rebuild", connect_timeout_s),
        statement_timeout_s=connect_timeout_s,
        connect_timeout_s=connect_timeout_s,
    )
    try:
        if is_pooled(conn):
            raise Pooled
        [[has_lock]] = await rows(conn, schema, "rebuild_lead")
        if has_lock:
            with suppress(errors.InvalidParameterValue):  # not possible on this system: only the time limit applies
                await execute(conn, schema, "rebuild_watch")
            limits = {"lock_ms": int(lock_s * 1000), "work_ms": int(work_s * 1000)}
            await execute(conn, schema, "rebuild_limits", **limits)
        yield conn if has_lock else None
    finally:
        await conn.close()


async def own_pid(conn: AsyncConnection, schema: str) -> int:
    """The process id of the session. A proxy reports another one to the driver."""
    [[pid]] = await rows(conn, schema, "rebuild_pid")
    return int(pid)


class Pooled(Exception):
    """The address leads through a transaction pooler."""


async def rights(conn: AsyncConnection, schema: str, table: str) -> Rights | None:
    """Whether this role may rebuild the indexes of *table* on this server. None if the table no longer exists."""
    result = await rows(conn, schema, "rebuild_rights", table_name=table)
    return Rights(*result[0]) if result else None


async def last_rebuilds(conn: AsyncConnection, schema: str) -> dict[str, LastRebuild]:
    """The last rebuild of each index, by its name."""
    return {row[0]: LastRebuild(*row) for row in await rows(conn, schema, "rebuilds")}


async def obstacles(conn: AsyncConnection, schema: str, table: str) -> list[Obstacle]:
    """Everything that a rebuild of an index of *table* would wait for now, even if it has only just begun."""
    return [Obstacle(*row) for row in await rows(conn, schema, "rebuild_obstacles", table_name=table)]


async def find_blocked_session(conn: AsyncConnection, schema: str, table: str, pid: int) -> tuple[str, int] | None:
    """The name and pid of a session that waits for *table* because the session *pid* has locked it, or None."""
    result = await rows(conn, schema, "rebuild_waiters", table_name=table, pid=pid)
    return (result[0][0], result[0][1]) if result else None


async def record_rebuild(
    conn: AsyncConnection,
    schema: str,
    index: str,
    outcome: str,
    *,
    wait_s: float,
    before: int,
    after: int | None = None,
    reason: str | None = None,
) -> None:
    """Store that a rebuild of *index* has begun or ended, and that the next one has to wait for *wait_s* seconds."""
    await execute(
        conn,
        schema,
        "note_rebuild",
        index_name=index,
        outcome=outcome,
        wait_s=wait_s,
        before_bytes=before,
        after_bytes=after,
        reason=reason,
    )


async def reindex(conn: AsyncConnection, schema: str, index: str) -> int:
    """Rebuild *index* without blocking reads or writes. Return its new size in bytes.

    Raises:
        psycopg.Error: The index was not rebuilt, or the old index was not dropped. In both cases an extra index is left
            behind.
    """
    await conn.execute(sql.SQL("reindex index concurrently {}").format(sql.Identifier(schema, index)))
    return sum(row[0] for row in await rows(conn, schema, "rebuild_size", index_name=index))


async def drop(conn: AsyncConnection, schema: str, index: str) -> None:
    """Drop *index* without blocking reads or writes. It is no error if the index no longer exists."""
    await conn.execute(sql.SQL("drop index concurrently if exists {}").format(sql.Identifier(schema, index)))
