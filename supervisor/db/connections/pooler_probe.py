"""Finds out how many server connections a pooler has free, which PostgreSQL cannot tell.

A probe begins empty transactions on new connections until it has enough, or until one has to wait. Then it rolls them
all back. A pooler that is full of short transactions serves the probe too, at the expense of its other clients. So the
probe counts only by how many the transactions on the server have increased.

Always true: one probe runs at a time in a database. It leaves nothing in a session, and the server ends its
transactions if this process stalls.

Elsewhere: what follows from the answer (pool_sizer.py).
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import psycopg

from supervisor.db.connections.link import answered
from supervisor.db.connections.service_connection import ServiceConnection

_WAIT_S: Final = 0.2
"""A transaction is waiting in the pooler if it takes this much longer to begin than the first one did."""
_LONGEST_S: Final = 3.0
_BEGIN: Final = b"begin; set local idle_in_transaction_session_timeout = '5s'"
_LOCK: Final = b"select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor pooler probe', 0))"
_TRANSACTIONS: Final = b"""
select count(*) from pg_catalog.pg_locks l join pg_catalog.pg_stat_activity a using (pid)
 where l.locktype = 'virtualxid' and l.granted and a.datname = current_database() and a.usename = session_user
"""
_NO_CONNECTION: Final = (TimeoutError, psycopg.OperationalError, psycopg.errors.IdleInTransactionSessionTimeout)


@asynccontextmanager
async def free_connections(conninfo: str, most: int, own: int = 0) -> AsyncIterator[int | None]:
    """Yield how many connections are free, up to *most*, or None if another probe is running.

    The caller's *own* connections are not free, even if they are between two transactions at that moment.
    Other probes are kept out until the block ends, so that the caller can take connections first.
    """
    first: list[ServiceConnection] = []
    free: int | None = 0
    try:
        with suppress(*_NO_CONNECTION):  # then none is known to be free
            began = time.monotonic()
            async with asyncio.timeout(_LONGEST_S):
                await _connect(conninfo, first)
                await first[0].execute(_BEGIN)
                is_alone = await _number(first[0], _LOCK)
            patience_s = time.monotonic() - began + _WAIT_S
            free = 1 + await _further(conninfo, first[0], most - 1, own, patience_s) if is_alone else None
        yield free
    finally:
        await _end(first)


async def _further(conninfo: str, first: ServiceConnection, most: int, own: int, patience_s: float) -> int:
    """Return how many transactions can be added to that of *first*."""
    clients: list[ServiceConnection] = []
    begun = 0
    try:
        # Connecting is slow, but holds no server connection. A client that is refused counts as not free.
        with suppress(TimeoutError):
            async with asyncio.timeout(_LONGEST_S):
                await asyncio.gather(*(_connect(conninfo, clients) for _ in range(most)), return_exceptions=True)
        before = max(1 + own, await _number(first, _TRANSACTIONS))
        with suppress(*_NO_CONNECTION):
            async with asyncio.timeout(_LONGEST_S):
                for conn in clients:
                    await answered(conn, conn.execute(_BEGIN), patience_s)
                    begun += 1
        return max(0, min(begun, await _number(first, _TRANSACTIONS) - before))
    finally:
        await _end(clients)


async def _connect(conninfo: str, opened: list[ServiceConnection]) -> None:
    opened.append(await ServiceConnection.connect(conninfo, autocommit=True, prepare_threshold=None))


async def _number(conn: ServiceConnection, query: bytes) -> int:
    async with asyncio.timeout(_LONGEST_S):
        await conn.execute(b"select pg_stat_clear_snapshot()")  # a transaction would keep its first view of sessions
        [(found,)] = await (await conn.execute(query)).fetchall()
    return int(found)


async def _end(held: list[ServiceConnection]) -> None:
    """Roll back before closing, or the pooler would discard its server connections."""
    begun = [conn for conn in held if conn.info.transaction_status == psycopg.pq.TransactionStatus.INTRANS]
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LONGEST_S):
                await asyncio.gather(*(conn.execute(b"rollback") for conn in begun), return_exceptions=True)
    finally:
        for conn in held:
            conn.pgconn.finish()
