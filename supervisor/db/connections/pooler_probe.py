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

from supervisor.db.connections.service_connection import ServiceConnection

_WAIT_S: Final = 0.2
"""A transaction is waiting in the pooler if it takes this much longer to begin than the first one did."""
_FIRST_WAIT_S: Final = 2.0
_BEGIN: Final = b"begin; set local idle_in_transaction_session_timeout = '3s'"
_LOCK: Final = b"select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor pooler probe', 0))"
_TRANSACTIONS: Final = b"""
select count(*) from pg_catalog.pg_locks l join pg_catalog.pg_stat_activity a using (pid)
 where l.locktype = 'virtualxid' and l.granted and a.datname = current_database() and a.usename = session_user
"""
_NO_CONNECTION: Final = (TimeoutError, psycopg.OperationalError, psycopg.errors.IdleInTransactionSessionTimeout)


@asynccontextmanager
async def free_connections(conninfo: str, most: int) -> AsyncIterator[int | None]:
    """Yield how many connections are free, up to *most*, or None if another probe is running.

    Other probes are kept out until the block ends, so that the caller can take connections first.
    """
    first: list[ServiceConnection] = []
    free: int | None = 0
    try:
        with suppress(*_NO_CONNECTION):  # then none is known to be free
            began = time.monotonic()
            async with asyncio.timeout(_FIRST_WAIT_S):
                await _begin(conninfo, first)
                patience_s = time.monotonic() - began + _WAIT_S
                is_alone, before = await _number(first[0], _LOCK), await _number(first[0], _TRANSACTIONS)
            free = 1 + await _further(conninfo, most - 1, before, patience_s) if is_alone else None
        yield free
    finally:
        await _end(first)


async def _further(conninfo: str, most: int, before: int, patience_s: float) -> int:
    """Return how many transactions could be added to the *before* that the server had."""
    held: list[ServiceConnection] = []
    attempts = [asyncio.create_task(_begin(conninfo, held)) for _ in range(most)]
    try:
        waiting, is_served = set(attempts), True
        while waiting and is_served:  # a pooler opens its server connections one after the other
            done, waiting = await asyncio.wait(waiting, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
            is_served = bool(done)
        if not held:
            return 0
        async with asyncio.timeout(_FIRST_WAIT_S):
            return max(0, min(len(held), await _number(held[-1], _TRANSACTIONS) - before))
    finally:
        for attempt in attempts:
            attempt.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)  # a refused connection counts as not free
        await _end(held)


async def _begin(conninfo: str, held: list[ServiceConnection]) -> None:
    conn = await ServiceConnection.connect(conninfo, autocommit=True, prepare_threshold=None)
    try:
        await conn.execute(_BEGIN)
    except BaseException:
        conn.pgconn.finish()
        raise
    held.append(conn)


async def _number(conn: ServiceConnection, query: bytes) -> int:
    [(found,)] = await (await conn.execute(query)).fetchall()
    return int(found)


async def _end(held: list[ServiceConnection]) -> None:
    """Roll back before closing, or the pooler would discard its server connections."""
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(_FIRST_WAIT_S):
                await asyncio.gather(*(conn.execute(b"rollback") for conn in held), return_exceptions=True)
    finally:
        for conn in held:
            conn.pgconn.finish()
