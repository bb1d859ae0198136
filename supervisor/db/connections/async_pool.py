"""The connection pool for async handlers.

    take --> an idle connection, or wait in line <-- give_back, or a connection that was just opened

psycopg's pool awaits while it takes a connection back, so a cancellation could leak the connection. Shielding each loan
would take longer than a short transaction does.

Always true: no connection leaks, because `give_back` does not await, and a cancelled `take` passes on its connection.
Only the event loop that created the pool modifies it, although handlers may run in their own loops.

Elsewhere: the limits of both pools, and what a loan is (handler_pools.py).
"""

import asyncio
import contextvars
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from psycopg_pool import PoolTimeout

from supervisor.db.connections.lent_connection import AsyncLentConnection
from supervisor.runtime.clock import jitter

NAME: Final = "handlers"
MAX_IDLE_S: Final = 60.0
AGAIN_S: Final = 0.5
_MAX_AGE_S: Final = 3600.0
_LOOK_S: Final = 1.0

_Taker: TypeAlias = asyncio.Future[AsyncLentConnection]

_log = logging.getLogger("psycopg.pool")


class AsyncPool:
    """A pool of at most *size* connections, opened on demand with *connect*."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncLentConnection]], size: int) -> None:
        self._connect = connect
        self._size = size
        self._loop = asyncio.get_running_loop()
        self._ends_at: dict[AsyncLentConnection, float] = {}  # when each open connection expires
        self._idle: list[tuple[AsyncLentConnection, float]] = []  # (connection, idle since), most recent last
        self._takers: deque[tuple[_Taker, float]] = deque()  # each with its deadline
        self._opening: asyncio.Task[None] | None = None
        self._looking: asyncio.TimerHandle | None = None
        self._closed = False

    async def take(self, until: float) -> AsyncLentConnection:
        """Return a connection, which may have broken since its last loan.

        Raises:
            PoolTimeout: None was available by *until* (monotonic time). This may be raised up to a second late.
        """
        taker: _Taker = asyncio.Future()
        _call_in(self._loop, self._line_up, taker, until)
        try:
            return await taker
        except asyncio.CancelledError:
            if taker.done() and not taker.cancelled() and taker.exception() is None:
                self.give_back(taker.result())
            raise

    def give_back(self, conn: AsyncLentConnection) -> None:
        """Take *conn* back. If it is broken or still in a transaction, it is closed and replaced."""
        _call_in(self._loop, self._pass_on, conn)

    def _line_up(self, taker: _Taker, until: float) -> None:
        self._takers.append((taker, until))
        if self._idle:
            self._pass_on(self._idle.pop()[0])
        else:
            self._grow()
            self._look_later()

    def _pass_on(self, conn: AsyncLentConnection) -> None:
        now = time.monotonic()
        if self._closed or not conn.is_reusable or now > self._ends_at[conn]:
            self._drop(conn)
            self._grow()
        elif self._has_takers():
            taker, _ = self._takers.popleft()
            if (loop := taker.get_loop()) is self._loop:
                taker.set_result(conn)
                return
            try:
                loop.call_soon_threadsafe(self._hand, taker, conn)
            except RuntimeError:  # the taker's own loop has just been closed
                self._pass_on(conn)
        elif conn.begun_ahead:  # its transaction was begun for a taker that has since given up
            self._drop(conn)
        else:
            self._idle.append((conn, now))
            self._look_later()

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
        return len(self._ends_at) < self._size and not self._closed and self._has_takers()

    def _grow(self) -> None:
        if self._is_short() and (self._opening is None or self._opening.done()):
            # The task outlives the requesting job, so it must not be a branch of it or inherit its context variables.
            self._opening = asyncio.Task(self._open(), context=contextvars.Context())

    async def _open(self) -> None:
        while self._is_short():
            try:
                conn = await self._connect()
            except Exception as error:  # includes errors from resolving the connection string
                _log.warning("error connecting in %r: %s", NAME, str(error) or type(error).__name__)
                await asyncio.sleep(AGAIN_S)
            else:
                self._ends_at[conn] = time.monotonic() + _MAX_AGE_S * jitter.uniform(0.95, 1.0)
                conn.waiters = self._takers
                self._pass_on(conn)

    def _drop(self, conn: AsyncLentConnection) -> None:
        del self._ends_at[conn]
        conn.pgconn.finish()

    def _look_later(self) -> None:
        if self._looking is None:
            self._looking = self._loop.call_later(_LOOK_S, self._look, context=contextvars.Context())

    def _look(self) -> None:
        """Expire waiters and idle connections. This runs periodically, since a timer for each would slow every loan."""
        self._looking, now = None, time.monotonic()
        for taker, until in self._takers:
            if (self._closed or until <= now) and not taker.done():
                _call_in(taker.get_loop(), _time_out, taker)
        while self._idle and (self._closed or self._idle[0][1] <= now - MAX_IDLE_S):
            self._drop(self._idle.pop(0)[0])
        if self._idle or self._has_takers():
            self._look_later()

    def stats(self) -> tuple[int, int, int]:
        """How many connections are open and idle, and how many takers wait."""
        return len(self._ends_at), len(self._idle), sum(not taker.done() for taker, _ in self._takers)

    async def close(self) -> None:
        """Close the idle connections now, and the others when they come back."""
        self._closed = True
        self._look()
        if self._opening is not None:
            # If it were cancelled while it connects, the driver might leave the socket open.
            await asyncio.wait([self._opening], timeout=1.0)
            self._opening.cancel()


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *args: Any) -> None:
    if loop is asyncio._get_running_loop():
        function(*args)
    else:
        loop.call_soon_threadsafe(function, *args)


def _time_out(taker: _Taker) -> None:
    if not taker.done():
        taker.set_exception(PoolTimeout("no connection was available in time"))
