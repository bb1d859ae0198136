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
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import psycopg
from psycopg_pool import PoolTimeout

from supervisor.db.connections import pool_limits
from supervisor.db.connections.lasting import Borrower
from supervisor.db.connections.lent_connection import AsyncLentConnection
from supervisor.db.connections.pool_limits import PoolLimits, Waiter
from supervisor.errors import DatabaseUnavailable

_Taker: TypeAlias = asyncio.Future[AsyncLentConnection]


class AsyncPool:
    """A pool of at most *size* connections, opened on demand with *connect*.

    A connection is closed if it does not answer a statement of the pool within *patience_s* seconds.
    """

    def __init__(self, connect: Callable[[], Awaitable[AsyncLentConnection]], size: int, patience_s: float) -> None:
        self.limits = PoolLimits(size)
        self._connect = connect
        self._patience_s = patience_s
        self._loop = asyncio.get_running_loop()
        self._ends_at: dict[AsyncLentConnection, float] = {}  # when each open connection expires
        self._idle: list[tuple[AsyncLentConnection, float]] = []  # (connection, idle since), most recent last
        self._takers: deque[tuple[_Taker, float, Borrower | None, float]] = deque()  # with deadline, run and start
        self._undoing: set[asyncio.Task[None]] = set()
        self._opening: asyncio.Task[None] | None = None
        self._looking: asyncio.TimerHandle | None = None
        self._closed = False

    async def take(self, until: float, run: Borrower | None = None) -> AsyncLentConnection:
        """Return a connection for *run*. It may have broken since its last loan.

        Raises:
            PoolTimeout: None was available by *until* (monotonic time). This may be raised up to a second late.
        """
        taker: _Taker = asyncio.Future()
        _call_in(self._loop, self._line_up, taker, until, run)
        try:
            return await taker
        except asyncio.CancelledError:
            if taker.done() and not taker.cancelled() and taker.exception() is None:
                self.give_back(taker.result())
            raise

    def give_back(self, conn: AsyncLentConnection) -> None:
        """Take *conn* back. If it is broken or still in a transaction, it is closed and replaced."""
        _call_in(self._loop, self._pass_on, conn)

    def _line_up(self, taker: _Taker, until: float, run: Borrower | None) -> None:
        self._takers.append((taker, until, run, time.monotonic()))
        if self._idle:
            self._pass_on(self._idle.pop()[0])
            return
        if len(self._ends_at) < self.limits.size:
            self.grow()
        if self.limits.on_full is not None and len(self._ends_at) + len(self._takers) > self.limits.size:
            self.limits.on_full()
        self._look_later()

    def _pass_on(self, conn: AsyncLentConnection) -> None:
        now = time.monotonic()
        if self._closed or not conn.is_reusable or now > self._ends_at[conn] or len(self._ends_at) > self.limits.size:
            self._drop(conn)
            self.grow()
        elif self._has_takers():
            taker = self._takers.popleft()[0]
            if (loop := taker.get_loop()) is self._loop:
                taker.set_result(conn)
                return
            try:
                loop.call_soon_threadsafe(self._hand, taker, conn)
            except RuntimeError:  # the taker's own loop has just been closed
                self._pass_on(conn)
        elif conn.begun_ahead:  # its transaction was begun for a taker that has given up, or got another connection
            undoing = asyncio.Task(self._undo(conn), context=contextvars.Context())
            self._undoing.add(undoing)
            undoing.add_done_callback(self._undoing.discard)
        else:
            self._idle.append((conn, now))
            self._look_later()

    async def _undo(self, conn: AsyncLentConnection) -> None:
        try:
            await conn.undo_beginning(self._patience_s)
        except (psycopg.Error, DatabaseUnavailable):
            conn.pgconn.finish()  # so it is replaced
        finally:
            self._pass_on(conn)

    def _hand(self, taker: _Taker, conn: AsyncLentConnection) -> None:
        if taker.done():
            self.give_back(conn)
        else:
            taker.set_result(conn)

    def _has_takers(self) -> bool:
        while self._takers and self._takers[0][0].done():
            self._takers.popleft()
        return bool(self._takers)

    def _is_short(self) -> bool:
        has_room = len(self._ends_at) < self.limits.size and not self._closed
        return has_room and (self._has_takers() or self.limits.failures_while_empty > 0)

    def grow(self) -> None:
        """Open connections if handlers are waiting and the size allows it."""
        if self._is_short() and (self._opening is None or self._opening.done()):
            # The task outlives the requesting job, so it must not be a branch of it or inherit its context variables.
            self._opening = asyncio.Task(self._open(), context=contextvars.Context())

    async def _open(self) -> None:
        while self._is_short():
            try:
                conn = await self._connect()
            except Exception as error:  # includes errors from resolving the connection string
                self.limits.note_failure(error, len(self._ends_at))
                await asyncio.sleep(pool_limits.AGAIN_S)
            else:
                self.limits.note_connected()
                self._ends_at[conn] = pool_limits.end_of_life()
                conn.waiters = self._takers
                self._pass_on(conn)

    def _drop(self, conn: AsyncLentConnection) -> None:
        del self._ends_at[conn]
        conn.pgconn.finish()

    def _look_later(self) -> None:
        if self._looking is None:
            self._looking = self._loop.call_later(pool_limits.LOOK_S, self._look, context=contextvars.Context())

    def _look(self) -> None:
        """Expire waiters and idle connections. This runs periodically, since a timer for each would slow every loan."""
        self._looking, now = None, time.monotonic()
        for taker, until, _, _ in self._takers:
            if (self._closed or until <= now) and not taker.done():
                _call_in(taker.get_loop(), _time_out, taker, self.limits.timed_out(len(self._ends_at)))
        while self._idle and (self._closed or self.limits.has_expired(now - self._idle[0][1], len(self._ends_at))):
            self._drop(self._idle.pop(0)[0])
        if self._idle or self._has_takers():
            self._look_later()

    def stats(self) -> tuple[int, int, int]:
        """How many connections are open and idle, and how many takers wait."""
        return len(self._ends_at), len(self._idle), sum(not taker.done() for taker, _, _, _ in self._takers)

    def waiters(self) -> list[Waiter]:
        """The handlers that wait for others to return a connection, because the pool may not open one for them."""
        if not self._takers:
            return []
        waiting = [Waiter(run, since) for taker, _, run, since in self._takers if not taker.done()]
        return waiting[max(0, self.limits.size - len(self._ends_at)) :]

    async def close(self) -> None:
        """Close the idle connections now, and the others when they come back."""
        self._closed = True
        self._look()
        if self._undoing:
            await asyncio.wait(self._undoing, timeout=1.0)
        if self._opening is not None:
            # If it were cancelled while it connects, the driver might leave the socket open.
            await asyncio.wait([self._opening], timeout=1.0)
            self._opening.cancel()


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *args: Any) -> None:
    if loop is asyncio._get_running_loop():
        function(*args)
    else:
        loop.call_soon_threadsafe(function, *args)


def _time_out(taker: _Taker, error: PoolTimeout) -> None:
    if not taker.done():
        taker.set_exception(error)
