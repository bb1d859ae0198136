"""The connection pools from which handlers borrow for their own transactions.

They are separate from the worker's own connection, so that handlers can never delay the storing of results.

    async handler --connection()--> async pool    handler in a thread --sync_connection()--> sync pool

Async and sync handlers have a pool each. Connections are opened when handlers ask for them.

Always true: a borrowed connection is in a new READ COMMITTED transaction, on a server that accepts writes. It returns
to its pool even if the job is cancelled. After an outage the pools recover as soon as the database does, because they
retry twice a second indefinitely. A pool's background tasks outlive the job that opened the pool, and do not inherit
its context variables.

Elsewhere: the start and the end of a loan (lent_connection.py); the async pool (async_pool.py); what a handler does
with a connection (worker/transactions.py).
"""

import asyncio
import contextvars
import logging
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import Final

import psycopg
from psycopg_pool import ConnectionPool, PoolTimeout
from psycopg_pool import pool as threaded

from supervisor.db.connections.async_pool import AGAIN_S, MAX_IDLE_S, NAME, AsyncPool
from supervisor.db.connections.lasting import Borrower
from supervisor.db.connections.lent_connection import AsyncLentConnection, LentConnection, is_rollback
from supervisor.db.connections.link import answered, service_conninfo
from supervisor.errors import DatabaseUnavailable
from supervisor.patches import connection_twin, sql_text, statement_hook
from supervisor.runtime.log_throttle import LogThrottle

_NEXT_S: Final = 0.02


class _OnceASecond(logging.Filter):
    """Limits each log message about these pools to once a second, since every failed connection attempt logs one."""

    def __init__(self) -> None:
        super().__init__()
        self._throttle = LogThrottle()

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether the message is logged."""
        text = record.getMessage()
        return repr(NAME) not in text or self._throttle.allow(text) is not None


logging.getLogger("psycopg.pool").addFilter(_OnceASecond())


class _SyncPool(ConnectionPool[LentConnection]):
    """A pool that reconnects at a constant interval. psycopg's pool backs off exponentially, up to minutes."""

    def schedule_task(self, task: threaded.MaintenanceTask, delay: float) -> None:
        super().schedule_task(task, min(delay, AGAIN_S) if isinstance(task, threaded.AddConnection) else delay)


class _Loan:
    """The context manager for an async handler's loan."""

    __slots__ = ("_conn", "_patience_s", "_pool", "_run", "_timeout_s")

    def __init__(self, pool: AsyncPool, run: Borrower | None, timeout_s: float, patience_s: float) -> None:
        self._pool = pool
        self._run = run
        self._timeout_s = timeout_s
        self._patience_s = patience_s

    async def __aenter__(self) -> AsyncLentConnection:
        """Lend the first connection that works. After an outage all older connections are broken."""
        until = time.monotonic() + self._timeout_s
        while True:
            conn = self._conn = await self._pool.take(until)
            try:
                return await conn.begin_loan(self._patience_s, self._run)
            except BaseException as error:
                conn.pgconn.finish()
                self._pool.give_back(conn)
                if not isinstance(error, psycopg.Error | DatabaseUnavailable):
                    raise
            await asyncio.sleep(min(_NEXT_S, _left(until)))

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        try:
            if not isinstance(error, GeneratorExit):  # then nothing may be awaited
                await self._conn.end_loan(commit=error is None)
        finally:
            self._pool.give_back(self._conn)
        return error is not None and is_rollback(error)


class HandlerPools:
    """The two pools from which handlers borrow connections. Make it on the worker's event loop.

    Each pool holds at most *size* connections. If all are in use, a handler waits up to *timeout_s* seconds. Then
    psycopg_pool.PoolTimeout is raised.

    A loan is a transaction block: its end commits, an error rolls back, and psycopg.Rollback is caught.
    """

    def __init__(self, conninfo: str, *, name: str, size: int, timeout_s: float, connect_timeout_s: float) -> None:
        self._conninfo = service_conninfo(conninfo, name, connect_timeout_s)
        self._size = size
        self._timeout_s = timeout_s
        self._patience_s = connect_timeout_s
        self._async = AsyncPool(self._connect, size)
        self._sync: _SyncPool | None = None
        self._lock = threading.Lock()
        for one in (connection_twin, sql_text, statement_hook):
            one.patch.apply()

    def connection(self, run: Borrower | None = None) -> AbstractAsyncContextManager[AsyncLentConnection]:
        """Lend a connection to the async handler of *run*."""
        return _Loan(self._async, run, self._timeout_s, self._patience_s)

    async def _connect(self) -> AsyncLentConnection:
        conn = await AsyncLentConnection.connect(self._conninfo)
        try:
            await answered(conn, conn.configure(), self._patience_s)
        except BaseException:
            conn.pgconn.finish()
            raise
        return conn

    @contextmanager
    def sync_connection(
        self, deadline: float, lent: Callable[[LentConnection | None], None], run: Borrower | None = None
    ) -> Iterator[LentConnection]:
        """Lend a connection to a handler in a thread. Wait for one until *deadline* (monotonic) at most.

        *lent* is called with the connection that the thread uses, so that other threads can close it. It is called with
        None when the thread no longer uses it.
        """
        pool, now = self.sync_pool(), time.monotonic()
        if deadline <= now:
            raise PoolTimeout(
                "the timeout has expired, so the handler cannot begin another transaction. "
                "Increase the timeout if the work needs more time"
            )
        until = min(deadline, now + self._timeout_s)
        while True:
            conn = pool.getconn(_left(until))
            try:
                lent(conn)
                if (of_handler := _begun(conn, run)) is not None:
                    try:
                        yield of_handler
                    except BaseException as error:
                        conn.end_loan(commit=False)
                        if not is_rollback(error):
                            raise
                    else:
                        conn.end_loan(commit=True)
                    return
            finally:
                lent(None)  # before another thread can get the connection
                if not conn.is_reusable:
                    conn.close()  # so the pool replaces it
                pool.putconn(conn)
            time.sleep(_NEXT_S)

    def sync_pool(self) -> ConnectionPool[LentConnection]:
        """The pool from which `sync_connection` lends."""
        with self._lock:
            if self._sync is None:
                self._sync = contextvars.Context().run(self._open_sync)
            return self._sync

    def _open_sync(self) -> _SyncPool:
        return _SyncPool(
            self._conninfo,
            connection_class=LentConnection,
            open=True,
            configure=LentConnection.configure,
            min_size=0,
            max_size=self._size,
            max_idle=MAX_IDLE_S,
            reconnect_timeout=math.inf,
            name=NAME,
        )

    def stats(self) -> dict[str, int]:
        """Counts over both pools: open and idle connections, and callers that wait for one."""
        opened, idle, waiting = self._async.stats()
        of_sync = {} if self._sync is None else self._sync.get_stats()
        return {
            "open": opened + of_sync.get("pool_size", 0),
            "idle": idle + of_sync.get("pool_available", 0),
            "waiting": waiting + of_sync.get("requests_waiting", 0),
        }

    async def close(self) -> None:
        """Close both pools."""
        await self._async.close()
        if self._sync is not None:
            await asyncio.to_thread(self._sync.close, 1.0)


def _left(until: float) -> float:
    if (left := until - time.monotonic()) <= 0:
        raise PoolTimeout("no connection was available in time")
    return left


def _begun(conn: LentConnection, run: Borrower | None) -> LentConnection | None:
    """Begin a loan. None if an outage has broken *conn*, as it may have broken others of the pool."""
    try:
        return conn.begin_loan(run)
    except (psycopg.Error, DatabaseUnavailable):
        conn.close()
        return None
