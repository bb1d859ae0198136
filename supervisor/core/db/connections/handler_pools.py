"""The connection pools from which handlers borrow for their own transactions.

They are separate from the worker's own connection, so that handlers can never delay the storing of results.

    async handler --connection()--> async pool    handler in a thread --sync_connection()--> thread pool

Async and sync handlers have a pool each. Connections are opened when handlers ask for them.

Always true: a borrowed connection is in a new READ COMMITTED transaction, on a server that accepts writes. It returns
to its pool even if the job is cancelled. After an outage the pools recover as soon as the database does, because they
retry twice a second indefinitely. A pool's background tasks outlive the job that opened the pool, and do not inherit
its context variables.

Elsewhere: the start and the end of a loan (lent_connection.py); the pools (async_pool.py, thread_pool.py); their
sizes (pool_limits.py, pool_sizer.py); what a handler does with a connection (service/worker/services/transactions.py).
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from typing import Final

import psycopg
from psycopg_pool import PoolTimeout

from supervisor.core.db.connections.async_pool import AsyncPool
from supervisor.core.db.connections.lent_connection import AsyncLentConnection, LentConnection, is_rollback
from supervisor.core.db.connections.link import await_or_close, service_conninfo
from supervisor.core.db.connections.pool_limits import POOL_NAME, Borrower, Waiter
from supervisor.core.db.connections.pool_sizer import ConnectionLimit, PoolSizer
from supervisor.core.db.connections.pooler_probe import free_connections
from supervisor.core.db.connections.thread_pool import ThreadPool
from supervisor.core.db.statements import DEFAULT_SCHEMA
from supervisor.core.patches import connection_twin, sql_text, statement_hook
from supervisor.core.runtime.database_faults import NO_CONNECTION, fault_of
from supervisor.core.runtime.log_throttle import LogThrottle
from supervisor.errors import DatabaseUnavailable

_RETRY_PAUSE_S: Final = 0.02
_DOWN_AFTER_FAILURES: Final = 3

_log_throttle = LogThrottle()


def _once_a_second(record: logging.LogRecord) -> bool:
    """Limit each log message about these pools to once a second, since every failed connection attempt logs one."""
    text = record.getMessage()
    return repr(POOL_NAME) not in text or _log_throttle.allow(text) is not None


logging.getLogger("psycopg.pool").addFilter(_once_a_second)


class _Loan:
    """The context manager for an async handler's loan."""

    __slots__ = ("_conn", "_pool", "_response_timeout_s", "_run", "_timeout_s")

    def __init__(self, pool: AsyncPool, run: Borrower | None, timeout_s: float, response_timeout_s: float) -> None:
        self._pool = pool
        self._run = run
        self._timeout_s = timeout_s
        self._response_timeout_s = response_timeout_s

    async def __aenter__(self) -> AsyncLentConnection:
        """Lend the first connection that works. After an outage all older connections are broken."""
        wait_until = time.monotonic() + self._timeout_s
        while True:
            conn = self._conn = await self._pool.take(wait_until, self._run)
            try:
                return await conn.begin_loan(self._response_timeout_s)
            except BaseException as error:
                conn.pgconn.finish()
                self._pool.give_back(conn)
                if not isinstance(error, psycopg.Error | DatabaseUnavailable):
                    raise
            await asyncio.sleep(min(_RETRY_PAUSE_S, _remaining_s(wait_until)))

    async def __aexit__(self, exc_type: object, error: BaseException | None, trace: object) -> bool:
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

    def __init__(
        self,
        conninfo: str,
        *,
        name: str,
        size: int,
        timeout_s: float,
        connect_timeout_s: float,
        schema: str = DEFAULT_SCHEMA,
        pooler_cleanup: bool = True,
    ) -> None:
        self._schema = schema
        self._pooler_cleanup = pooler_cleanup
        self._conninfo = partial(service_conninfo, conninfo, name, connect_timeout_s)  # a pool may never be used
        self._timeout_s = timeout_s
        self._response_timeout_s = connect_timeout_s
        self._async = AsyncPool(self._connect, size, connect_timeout_s)
        self._sync = ThreadPool(self._connect_sync, size)
        self._sizer: PoolSizer | None = None
        for module in (connection_twin, sql_text, statement_hook):
            module.patch.apply()

    def size_automatically(
        self,
        max_size: Callable[[], int],
        read_limits: Callable[[], Awaitable[Sequence[ConnectionLimit]]],
        configured_max: int | None = None,
    ) -> None:
        """Let each pool grow beyond its size while the server has connections to spare. See `PoolSizer`.

        *configured_max* is SUPERVISOR_POOL_MAX.
        """
        probe = partial(free_connections, self._conninfo())
        self._sizer = PoolSizer((self._async, self._sync), max_size, read_limits, probe, configured_max)

    @property
    def remedy(self) -> str:
        """What to do if handlers keep waiting for connections."""
        return "set SUPERVISOR_POOL_SIZE=auto" if self._sizer is None else self._sizer.remedy

    @property
    def connect_error(self) -> str:
        """Why a pool cannot open a connection that a handler is waiting for. Empty if nothing prevents that."""
        for pool in (self._async, self._sync):
            open_count, _, waiting = pool.stats()
            if waiting and open_count < pool.size and pool.connect_error:
                return pool.connect_error
        return ""

    @property
    def fault(self) -> str:
        """The fault of a pool that has no connection and keeps failing to open one (runtime/database_faults.py)."""
        for pool in (self._async, self._sync):
            if pool.failures_while_empty >= _DOWN_AFTER_FAILURES:
                return fault_of(pool.connect_error) or NO_CONNECTION
        return ""

    @property
    def is_auto_sized(self) -> bool:
        """Whether `size_automatically` was called."""
        return self._sizer is not None

    def connection(self, run: Borrower | None = None) -> AbstractAsyncContextManager[AsyncLentConnection]:
        """Lend a connection to the async handler of *run*."""
        return _Loan(self._async, run, self._timeout_s, self._response_timeout_s)

    async def _connect(self) -> AsyncLentConnection:
        conn = await AsyncLentConnection.connect(self._conninfo())
        try:
            configuring = conn.configure(self._schema, pooler_cleanup=self._pooler_cleanup)
            await await_or_close(conn, configuring, self._response_timeout_s)
        except BaseException:
            conn.pgconn.finish()
            raise
        return conn

    def _connect_sync(self) -> LentConnection:
        conn = LentConnection.connect(self._conninfo())
        try:
            conn.configure(self._schema, pooler_cleanup=self._pooler_cleanup)
        except BaseException:
            conn.pgconn.finish()
            raise
        return conn

    @contextmanager
    def sync_connection(
        self, deadline: float, on_connection: Callable[[LentConnection | None], None], run: Borrower | None = None
    ) -> Iterator[LentConnection]:
        """Lend a connection to a handler in a thread. Wait for one until *deadline* (monotonic) at most.

        *on_connection* is called with the connection that the thread uses, so that other threads can close it. It is
        called with None when the thread no longer uses it.
        """
        pool = self._sync
        now = time.monotonic()
        if deadline <= now:
            raise PoolTimeout(
                "the timeout has expired, so the handler cannot begin another transaction. "
                "Increase the timeout if the work needs more time"
            )
        wait_until = min(deadline, now + self._timeout_s)
        while True:
            conn = pool.take(wait_until, run)
            try:
                on_connection(conn)
                if (handler_conn := _try_begin_loan(conn)) is not None:
                    try:
                        yield handler_conn
                    except BaseException as error:
                        conn.end_loan(commit=False)
                        if not is_rollback(error):
                            raise
                    else:
                        conn.end_loan(commit=True)
                    return
            finally:
                on_connection(None)  # before another thread can get the connection
                pool.give_back(conn)
            time.sleep(min(_RETRY_PAUSE_S, _remaining_s(wait_until)))

    def stats(self) -> dict[str, int]:
        """Counts over both pools: open and idle connections, and callers that wait for one."""
        counts = zip(("open", "idle", "waiting"), self._async.stats(), self._sync.stats(), strict=True)
        return {state: async_count + sync_count for state, async_count, sync_count in counts}

    def waiters(self) -> list[Waiter]:
        """The handlers that wait for others to return a connection."""
        return self._async.waiters() + self._sync.waiters()

    async def close(self) -> None:
        if self._sizer is not None:
            self._sizer.close()
        self._sync.close()
        await self._async.close()


def _remaining_s(wait_until: float) -> float:
    if (remaining_s := wait_until - time.monotonic()) <= 0:
        raise PoolTimeout("no connection was available in time")
    return remaining_s


def _try_begin_loan(conn: LentConnection) -> LentConnection | None:
    """Begin a loan. None if an outage has broken *conn*, as it may have broken others of the pool."""
    try:
        return conn.begin_loan()
    except psycopg.Error, DatabaseUnavailable:
        conn.close()
        return None
