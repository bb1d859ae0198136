"""Finds out how many server connections a pooler has free, which PostgreSQL cannot tell.

A probe begins empty transactions on new connections until it has enough, or until one has to wait. Then it rolls them
all back. A pooler that is full of short transactions serves the probe too, at the expense of its other clients. So the
probe counts only by how many the transactions on the server have increased. In session mode, nobody shares
a server connection, so each transaction that begins counts.

A pooler also limits its clients. So a probe connects only after its earlier connections have been served, and
disconnects at the first refusal.

Always true: one probe runs at a time in a database. It leaves nothing in a session, and the server ends its
transactions if this process stalls.

Elsewhere: what follows from the answer (pool_sizer.py).
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import psycopg

from supervisor.db.connections.service_connection import ServiceConnection
from supervisor.runtime.database_faults import (
    TOO_MANY_CONNECTIONS,
    fault_of,
)

_WAIT_S: Final = 0.2
"""A transaction is waiting in the pooler if it takes this much longer to begin than the first one did."""
_LONGEST_S: Final = 3.0
_MAX_CONNECTING: Final = 4
_BEGIN: Final = b"begin; set local idle_in_transaction_session_timeout = '5s'"
_LOCK: Final = b"select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor pooler probe', 0))"
_TRANSACTIONS: Final = b"""
select count(*) from pg_catalog.pg_locks l join pg_catalog.pg_stat_activity a using (pid)
 where l.locktype = 'virtualxid' and l.granted and a.datname = current_database() and a.usename = session_user
"""
_NO_CONNECTION: Final = (TimeoutError, psycopg.OperationalError, psycopg.errors.IdleInTransactionSessionTimeout)


@asynccontextmanager
async def free_connections(
    conninfo: str, most: int, own: int | None = 0, on_refused: Callable[[int], None] = lambda _: None
) -> AsyncIterator[int | None]:
    """Yield how many connections are free, up to *most*, or None if another probe is running.

    Other probes are kept out until the block ends, so that the caller can take connections first.

    Args:
        own: The caller's connections, which are not free even between two transactions. None in session mode.
        on_refused: Called with the number of the probe's connections, if the pooler accepts no further client.
    """
    first: list[ServiceConnection] = []
    free: int | None = 0
    try:
        with suppress(*_NO_CONNECTION):  # then none is known to be free
            began = time.monotonic()
            await _begin(conninfo, first, _LONGEST_S)
            if await _number(first[0], _LOCK):
                free = 1 + await _further(conninfo, first[0], most - 1, own, time.monotonic() - began, on_refused)
            else:
                free = None
        yield free
    finally:
        await _end(first)


async def _further(
    conninfo: str,
    first: ServiceConnection,
    most: int,
    own: int | None,
    first_s: float,
    on_refused: Callable[[int], None],
) -> int:
    """Return how many transactions can be added to that of *first*, which took *first_s* seconds to begin."""
    clients: list[ServiceConnection] = []
    errors: list[BaseException] = []
    begun, deadline = 0, time.monotonic() + _LONGEST_S
    at_once = min(_MAX_CONNECTING, math.ceil(most * first_s / _LONGEST_S))  # more than one only if connecting is slow
    try:
        before = 0 if own is None else max(1 + own, await _number(first, _TRANSACTIONS))
        while begun < most and not errors and time.monotonic() < deadline:
            attempts = [_begin(conninfo, clients, first_s + _WAIT_S) for _ in range(min(at_once, most - begun))]
            errors = [error for error in await asyncio.gather(*attempts, return_exceptions=True) if error]
            begun += len(attempts) - len(errors)
        if any(fault_of(error) == TOO_MANY_CONNECTIONS for error in errors):
            on_refused(1 + begun)
            for conn in clients[
                -_MAX_CONNECTING:
            ]:  # other clients are being refused too, so do not wait for a rollback
                conn.pgconn.finish()
        return begun if own is None else max(0, min(begun, await _number(first, _TRANSACTIONS) - before))
    finally:
        await _end(clients)


async def _begin(conninfo: str, opened: list[ServiceConnection], patience_s: float) -> None:
    async with asyncio.timeout(patience_s):
        conn = await ServiceConnection.connect(conninfo, autocommit=True, prepare_threshold=None)
        opened.append(conn)
        await conn.execute(_BEGIN)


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
