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

from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.runtime.database_faults import (
    TOO_MANY_CONNECTIONS,
    fault_of,
)

_WAIT_S: Final = 0.2
"""A transaction is waiting in the pooler if it takes this much longer to begin than the first one did."""
_TIMEOUT_S: Final = 3.0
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
    conninfo: str, max_count: int, own: int | None = 0, on_refused: Callable[[int], None] = lambda _: None
) -> AsyncIterator[int | None]:
    """Yield how many connections are free, up to *max_count*, or None if another probe is running.

    Other probes are kept out until the block ends, so that the caller can take connections first.

    Args:
        own: The caller's connections, which are not free even between two transactions. None in session mode.
        on_refused: Called with the number of the probe's connections, if the pooler accepts no further client.
    """
    lock_holder: list[ServiceConnection] = []
    free: int | None = 0
    try:
        with suppress(*_NO_CONNECTION):  # then none is known to be free
            started_at = time.monotonic()
            await _connect_and_begin(conninfo, lock_holder, _TIMEOUT_S)
            if await _fetch_int(lock_holder[0], _LOCK):
                free = 1 + await _count_additional(
                    conninfo, lock_holder[0], max_count - 1, own, time.monotonic() - started_at, on_refused
                )
            else:
                free = None
        yield free
    finally:
        await _close_all(lock_holder)


async def _count_additional(
    conninfo: str,
    first: ServiceConnection,
    max_count: int,
    own: int | None,
    first_s: float,
    on_refused: Callable[[int], None],
) -> int:
    """Return how many transactions can be added to that of *first*, which took *first_s* seconds to begin."""
    clients: list[ServiceConnection] = []
    errors: list[BaseException] = []
    begun_count = 0
    deadline = time.monotonic() + _TIMEOUT_S
    # More than one only if connecting is slow.
    concurrency = min(_MAX_CONNECTING, math.ceil(max_count * first_s / _TIMEOUT_S))
    try:
        baseline = 0 if own is None else max(1 + own, await _fetch_int(first, _TRANSACTIONS))
        while begun_count < max_count and not errors and time.monotonic() < deadline:
            attempts = [
                _connect_and_begin(conninfo, clients, first_s + _WAIT_S)
                for _ in range(min(concurrency, max_count - begun_count))
            ]
            errors = [error for error in await asyncio.gather(*attempts, return_exceptions=True) if error]
            begun_count += len(attempts) - len(errors)
        if any(fault_of(error) == TOO_MANY_CONNECTIONS for error in errors):
            on_refused(1 + begun_count)
            # Other clients are being refused too, so do not wait for a rollback.
            for conn in clients[-_MAX_CONNECTING:]:
                conn.pgconn.finish()
        return (
            begun_count if own is None else max(0, min(begun_count, await _fetch_int(first, _TRANSACTIONS) - baseline))
        )
    finally:
        await _close_all(clients)


async def _connect_and_begin(conninfo: str, connections: list[ServiceConnection], timeout_s: float) -> None:
    async with asyncio.timeout(timeout_s):
        conn = await ServiceConnection.connect(conninfo, autocommit=True, prepare_threshold=None)
        connections.append(conn)
        await conn.execute(_BEGIN)


async def _fetch_int(conn: ServiceConnection, query: bytes) -> int:
    async with asyncio.timeout(_TIMEOUT_S):
        await conn.execute(b"select pg_stat_clear_snapshot()")  # a transaction would keep its first view of sessions
        [(value,)] = await (await conn.execute(query)).fetchall()
    return int(value)


async def _close_all(connections: list[ServiceConnection]) -> None:
    """Roll back before closing, or the pooler would discard its server connections."""
    in_transaction = [
        conn for conn in connections if conn.info.transaction_status == psycopg.pq.TransactionStatus.INTRANS
    ]
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(_TIMEOUT_S):
                await asyncio.gather(*(conn.execute(b"rollback") for conn in in_transaction), return_exceptions=True)
    finally:
        for conn in connections:
            conn.pgconn.finish()
