"""The connection pool for async handlers.

    take --> an idle connection, or wait in line <-- give_back, or a connection that was just opened

psycopg's pool awaits while it takes a connection back, so a cancellation could leak the connection. Shielding each loan
would take longer than a short transaction does.

Always true: no connection leaks, because `give_back` does not await, and a cancelled `take` passes on its connection.
Only the event loop that created the pool modifies it, although handlers may run in their own loops.

Elsewhere: what a loan is (handler_pools.py); the same for handlers in threads (thread_pool.py).
"""

import asyncio
import contextvars
import time
from collections.abc import Awaitable, Callable
from typing import Any

import psycopg
from psycopg_pool import PoolTimeout

from supervisor.core.db.connections import pool_limits
from supervisor.core.db.connections.lent_connection import AsyncLentConnection
from supervisor.core.db.connections.pool_limits import Borrower, Pool, Waiter
from supervisor.errors import DatabaseUnavailable

type _Request = asyncio.Future[AsyncLentConnection]
type _QueuedRequest = tuple[_Request, float, Borrower | None, float]  # with its deadline, run and start


class AsyncPool(Pool[AsyncLentConnection, _QueuedRequest]):
    """A pool of at most *size* connections, opened on demand with *connect*.

    A connection is closed if it does not answer a statement of the pool within *response_timeout_s* seconds.
    """

    def __init__(
        self, connect: Callable[[], Awaitable[AsyncLentConnection]], size: int, response_timeout_s: float
    ) -> None:
        super().__init__(size)
        self._connect = connect
        self._response_timeout_s = response_timeout_s
        self._loop = asyncio.get_running_loop()
        self._rollback_tasks: set[asyncio.Task[None]] = set()
        self._connect_task: asyncio.Task[None] | None = None
        self._expiry_timer: asyncio.TimerHandle | None = None

    async def take(self, deadline: float, run: Borrower | None = None) -> AsyncLentConnection:
        """Return a connection for *run*. It may have broken since its last loan.

        Raises:
            PoolTimeout: None was available by *deadline* (monotonic time). This may be raised up to a second late.
        """
        request: _Request = asyncio.Future()
        _call_in_loop(self._loop, self._add_request, request, deadline, run)
        try:
            return await request
        except asyncio.CancelledError:
            if request.done() and not request.cancelled() and request.exception() is None:
                self.give_back(request.result())
            raise

    def give_back(self, conn: AsyncLentConnection) -> None:
        """Take *conn* back. If it is broken or still in a transaction, it is closed and replaced."""
        _call_in_loop(self._loop, self._dispatch, conn)

    def _add_request(self, request: _Request, deadline: float, run: Borrower | None) -> None:
        self._requests.append((request, deadline, run, time.monotonic()))
        if self._idle:
            self._dispatch(self._idle.pop()[0])
            return
        self.grow()
        self._report_if_full()
        self._schedule_expiry()

    def _dispatch(self, conn: AsyncLentConnection) -> None:
        now = time.monotonic()
        if self._must_drop(conn, now):
            self._drop(conn)
            self.grow()
        elif self._has_requests():
            request = self._requests.popleft()[0]
            if (loop := request.get_loop()) is self._loop:
                request.set_result(conn)
                return
            try:
                loop.call_soon_threadsafe(self._deliver, request, conn)
            except RuntimeError:  # the caller's own loop has just been closed
                self._dispatch(conn)
        elif conn.begun_ahead:  # its transaction was begun for a caller that has given up, or got another connection
            rollback_task = asyncio.Task(self._roll_back(conn), context=contextvars.Context())
            self._rollback_tasks.add(rollback_task)
            rollback_task.add_done_callback(self._rollback_tasks.discard)
        else:
            self._idle.append((conn, now))
            self._schedule_expiry()

    async def _roll_back(self, conn: AsyncLentConnection) -> None:
        try:
            await conn.roll_back_unused(self._response_timeout_s)
        except psycopg.Error, DatabaseUnavailable:
            conn.pgconn.finish()  # so it is replaced
        finally:
            self._dispatch(conn)

    def _deliver(self, request: _Request, conn: AsyncLentConnection) -> None:
        if request.done():
            self.give_back(conn)
        else:
            request.set_result(conn)

    def _has_requests(self) -> bool:
        while self._requests and self._requests[0][0].done():
            self._requests.popleft()
        return bool(self._requests)

    def grow(self) -> None:
        if self._needs_connection() and (self._connect_task is None or self._connect_task.done()):
            # The task outlives the requesting job, so it must not be a branch of it or inherit its context variables.
            self._connect_task = asyncio.Task(self._open(), context=contextvars.Context())

    async def _open(self) -> None:
        while self._needs_connection():
            try:
                conn = await self._connect()
            except Exception as error:  # includes errors from resolving the connection string
                self._note_failure(error)
                await asyncio.sleep(pool_limits.RECONNECT_DELAY_S)
            else:
                self._add(conn)
                self._dispatch(conn)

    def _schedule_expiry(self) -> None:
        if self._expiry_timer is None:
            self._expiry_timer = self._loop.call_later(
                pool_limits.EXPIRY_INTERVAL_S, self._expire, context=contextvars.Context()
            )

    def _expire(self) -> None:
        """Expire waiters and idle connections. This runs periodically, since a timer for each would slow every loan."""
        self._expiry_timer = None
        now = time.monotonic()
        for request, deadline, _, _ in self._requests:
            if (self._closed or deadline <= now) and not request.done():
                _call_in_loop(request.get_loop(), _time_out, request, self._timeout_error())
        self._drop_expired_idle()
        if self._idle or self._has_requests():
            self._schedule_expiry()

    def stats(self) -> tuple[int, int, int]:
        """The same without the requests that were cancelled or have timed out."""
        return len(self._expires_at), len(self._idle), sum(not request.done() for request, _, _, _ in self._requests)

    def _waiting(self) -> list[Waiter]:
        return [Waiter(run, since) for request, _, run, since in self._requests if not request.done()]

    async def close(self) -> None:
        """Close the idle connections now, and the others when they come back."""
        self._closed = True
        self._expire()
        if self._rollback_tasks:
            await asyncio.wait(self._rollback_tasks, timeout=1.0)
        if self._connect_task is not None:
            # If it were cancelled while it connects, the driver might leave the socket open.
            await asyncio.wait([self._connect_task], timeout=1.0)
            self._connect_task.cancel()


def _call_in_loop(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *args: Any) -> None:
    if loop is asyncio._get_running_loop():
        function(*args)
    else:
        loop.call_soon_threadsafe(function, *args)


def _time_out(request: _Request, error: PoolTimeout) -> None:
    if not request.done():
        request.set_exception(error)
