"""The connections that handlers borrow for their own transactions.

They are separate from the worker's own connection, so that handlers can never delay the storing of results.

    async handler --connection()--> async pool    handler in a thread --sync_connection()--> sync pool

Async and sync handlers have a pool each. A pool is opened when the first handler asks for a connection.

Always true: a borrowed connection is at READ COMMITTED, and its server accepts writes. A connection returns to its pool
even if the job is cancelled. After an outage the pools work again as soon as the database does: they try twice a second
to open connections, for any length of time. A pool's background tasks outlive the job that opened the pool, and have
none of the job's context variables. Settings, the role and the form of rows are reset before the next loan.

Elsewhere: opening and setting up a connection (link.py); what a handler does with one (worker/run.py).
"""

import asyncio
import contextvars
import logging
import math
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, TypeVar

import psycopg
from psycopg import AsyncConnection, Connection, IsolationLevel
from psycopg.rows import tuple_row
from psycopg_pool import AsyncConnectionPool, ConnectionPool, PoolTimeout
from psycopg_pool import pool as threaded
from psycopg_pool import pool_async as looped

from supervisor.db.connections.link import (
    answered,
    renew,
    renew_sync,
    service_conninfo,
    set_up,
    set_up_sync,
)
from supervisor.db.connections.server_choice import AsyncServerConnection, ServerConnection
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime.log_throttle import LogThrottle

T = TypeVar("T")

_MAX_IDLE_S: Final = 60.0
_AGAIN_S: Final = 0.5
_NEXT_S: Final = 0.02
_NAME: Final = "handlers"


class _OnceASecond(logging.Filter):
    """Logs each message about these pools at most once a second. Each connection reports every failed try."""

    def __init__(self) -> None:
        super().__init__()
        self._throttle = LogThrottle()

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether the message is logged."""
        text = record.getMessage()
        return repr(_NAME) not in text or self._throttle.allow(text) is not None


logging.getLogger("psycopg.pool").addFilter(_OnceASecond())


class _AsyncPool(AsyncConnectionPool):
    """A pool that tries to reconnect at a steady pace. The driver's pool doubles its pauses up to minutes."""

    async def schedule_task(self, task: looped.MaintenanceTask, delay: float) -> None:
        await super().schedule_task(task, min(delay, _AGAIN_S) if isinstance(task, looped.AddConnection) else delay)


class _SyncPool(ConnectionPool):
    """The sync form of `_AsyncPool`."""

    def schedule_task(self, task: threaded.MaintenanceTask, delay: float) -> None:
        super().schedule_task(task, min(delay, _AGAIN_S) if isinstance(task, threaded.AddConnection) else delay)


class HandlerPools:
    """The two pools from which handlers borrow connections. Each is opened when a handler first asks.

    Each pool holds at most *size* connections. If all are in use, a handler waits up to *timeout_s* seconds. Then
    psycopg_pool.PoolTimeout is raised.
    """

    _opened: asyncio.Task[None]

    def __init__(self, conninfo: str, *, name: str, size: int, timeout_s: float, connect_timeout_s: float) -> None:
        self._conninfo = service_conninfo(conninfo, name, connect_timeout_s)
        self._timeout_s = timeout_s
        self._patience_s = connect_timeout_s
        self._options: dict[str, Any] = {
            "min_size": 0,
            "max_size": size,
            "max_idle": _MAX_IDLE_S,
            "reconnect_timeout": math.inf,
            "name": _NAME,
        }
        self._async: AsyncConnectionPool | None = None
        self._sync: ConnectionPool | None = None
        self._lock = threading.Lock()
        self._tasks: set[asyncio.Task[Any]] = set()

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[AsyncConnection]:
        """Lend a connection to an async handler. It always returns to the pool."""
        if self._async is None:
            self._async = _AsyncPool(
                self._conninfo,
                connection_class=AsyncServerConnection,
                open=False,
                configure=_configure_async,
                **self._options,
            )
            # The pool's tasks outlive this job, and must not have its context variables.
            self._opened = asyncio.Task(self._async.open(), context=contextvars.Context())
        pool = self._async
        # A cancellation must never reach the pool. If it came while the pool hands out a connection or takes one back,
        # the connection would be lost for good, or (Python 3.11) the cancellation itself.
        taking = self._beside(self._take(pool))
        try:
            conn = await asyncio.shield(taking)
        except asyncio.CancelledError:
            taking.add_done_callback(lambda taken: self._give_back(pool, taken))
            raise
        try:
            async with conn:
                yield conn
        finally:
            await asyncio.shield(self._beside(pool.putconn(conn)))

    async def _take(self, pool: AsyncConnectionPool) -> AsyncConnection:
        """Return the first connection that works. After an outage all older connections are broken."""
        until = time.monotonic() + self._timeout_s
        await self._opened
        while True:
            conn = await pool.getconn(_left(until))
            try:
                await answered(conn, _check_async(conn), self._patience_s)
                return conn
            except (psycopg.Error, DatabaseUnavailable, TimeoutError):
                await conn.close()
                await pool.putconn(conn)
            await asyncio.sleep(_NEXT_S)

    def _beside(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _give_back(self, pool: AsyncConnectionPool, taken: asyncio.Task[AsyncConnection]) -> None:
        if not taken.cancelled() and taken.exception() is None:
            self._beside(pool.putconn(taken.result()))

    @contextmanager
    def sync_connection(self, deadline: float, lent: Callable[[Connection | None], None]) -> Iterator[Connection]:
        """Lend a connection to a handler in a thread. Wait for one until *deadline* (monotonic) at most.

        *lent* is called with the connection that the thread uses, so that other threads can close it. It is called with
        None when the thread no longer uses it.
        """
        pool = self.sync_pool()
        until = min(deadline, time.monotonic() + self._timeout_s)
        while True:
            conn = pool.getconn(_left(until))
            try:
                lent(conn)
                try:
                    _check_sync(conn)
                except (psycopg.Error, DatabaseUnavailable):
                    pass  # broken by an outage, as others of the pool may be: try the next one
                else:
                    with conn:
                        yield conn
                    return
            finally:
                lent(None)  # before another thread can get the connection
                pool.putconn(conn)
            time.sleep(_NEXT_S)

    def sync_pool(self) -> ConnectionPool:
        """The pool from which `sync_connection` lends."""
        with self._lock:
            if self._sync is None:
                self._sync = contextvars.Context().run(self._open_sync)
            return self._sync

    def _open_sync(self) -> ConnectionPool:
        return _SyncPool(
            self._conninfo,
            connection_class=ServerConnection,
            open=True,
            configure=_configure_sync,
            **self._options,
        )

    def stats(self) -> dict[str, int]:
        """Counts over both pools: open and idle connections, and callers that wait for one."""
        totals = {"open": 0, "idle": 0, "waiting": 0}
        for pool in (self._async, self._sync):
            if pool is not None:
                stats = pool.get_stats()
                totals["open"] += stats.get("pool_size", 0)
                totals["idle"] += stats.get("pool_available", 0)
                totals["waiting"] += stats.get("requests_waiting", 0)
        return totals

    async def close(self) -> None:
        """Close both pools."""
        if self._async is not None:
            await self._async.close(timeout=1.0)
        if self._sync is not None:
            await asyncio.to_thread(self._sync.close, 1.0)


def _left(until: float) -> float:
    if (left := until - time.monotonic()) <= 0:
        raise PoolTimeout("no connection was available in time")
    return left


async def _configure_async(conn: AsyncConnection) -> None:
    await conn.set_autocommit(True)
    await set_up(conn, "0")
    await conn.set_autocommit(False)
    await conn.set_isolation_level(IsolationLevel.READ_COMMITTED)


def _configure_sync(conn: Connection) -> None:
    conn.autocommit = True
    set_up_sync(conn, "0")
    conn.autocommit = False
    conn.isolation_level = IsolationLevel.READ_COMMITTED


async def _check_async(conn: AsyncConnection) -> None:
    """Check a pooled connection before it is lent. If it fails, close it, so that the pool replaces it."""
    conn.row_factory, conn.cursor_factory = tuple_row, psycopg.AsyncCursor
    try:
        await conn.set_autocommit(True)
        await renew(conn)
        await conn.set_autocommit(False)
    except BaseException:
        await conn.close()
        raise


def _check_sync(conn: Connection) -> None:
    conn.row_factory, conn.cursor_factory = tuple_row, psycopg.Cursor
    try:
        conn.autocommit = True
        renew_sync(conn)
        conn.autocommit = False
    except BaseException:
        conn.close()
        raise
