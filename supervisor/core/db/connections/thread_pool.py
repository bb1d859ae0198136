"""The connection pool for handlers that run in threads.

    take --> an idle connection, or wait in line <-- give_back, or a connection that was just opened

psycopg's pool lends its connections in turn and closes one idle connection a minute, so it cannot shrink after a burst.

Always true: no loan depends on the event loop, which a handler may have blocked. A separate thread opens connections,
so a handler waits no longer than it has asked to.

A returned connection is `begun_ahead` if it has already opened the transaction for its next loan.

Elsewhere: what a loan is (handler_pools.py); the same for async handlers (async_pool.py).
"""

import asyncio
import contextvars
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from supervisor.core.db.connections import pool_limits
from supervisor.core.db.connections.lent_connection import LentConnection
from supervisor.core.db.connections.pool_limits import Borrower, Pool, Waiter


@dataclass(slots=True, eq=False)
class _Request:
    waiter: Waiter
    served: threading.Lock = field(default_factory=threading.Lock)  # held until `conn` is set
    conn: LentConnection | None = None


class ThreadPool(Pool[LentConnection, _Request]):
    """A pool of at most *size* connections, opened on demand with *connect*. Create it on an event loop."""

    def __init__(self, connect: Callable[[], LentConnection], size: int) -> None:
        super().__init__(size)
        self._connect = connect
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._is_connecting = False
        self._expiry_scheduled = False

    def take(self, deadline: float, run: Borrower | None = None) -> LentConnection:
        """Return a connection for *run*. It may have broken since its last loan.

        Raises:
            PoolTimeout: None was available by *deadline* (monotonic time).
        """
        with self._lock:
            if self._idle:
                return self._idle.pop()[0]
            request = _Request(Waiter(run, time.monotonic()))
            request.served.acquire()
            self._requests.append(request)
        try:
            self.grow()
            self._report_if_full()
            request.served.acquire(timeout=max(0.0, deadline - time.monotonic()))
        except BaseException:  # a signal handler can raise in the main thread
            if (conn := self._withdraw(request)) is not None:
                self.give_back(conn)
            raise
        if (conn := request.conn or self._withdraw(request)) is None:
            raise self._timeout_error()
        return conn

    def _withdraw(self, request: _Request) -> LentConnection | None:
        with self._lock:
            if request.conn is None:
                self._requests.remove(request)
            return request.conn

    def give_back(self, conn: LentConnection) -> None:
        """Take *conn* back. If it is broken or still in a transaction, it is closed and replaced."""
        now = time.monotonic()
        with self._lock:
            if self._must_drop(conn, now):
                self._drop(conn)
            elif self._requests:
                request = self._requests.popleft()
                request.conn = conn
                request.served.release()
            elif conn.begun_ahead and not conn.send_rollback():  # its taker has left, or got another connection
                self._drop(conn)
            else:
                self._idle.append((conn, now))
                if not self._expiry_scheduled:
                    self._expiry_scheduled = True
                    with suppress(RuntimeError):  # the event loop is closed: the process is about to exit
                        self._loop.call_soon_threadsafe(self._expire, context=contextvars.Context())
        if self._requests:
            self.grow()

    def grow(self) -> None:
        with self._lock:
            if self._is_connecting or not self._needs_connection():
                return
            self._is_connecting = True
        try:
            # The thread outlives the requesting job, so it must not inherit its context variables.
            contextvars.Context().run(
                lambda: threading.Thread(target=self._open, name="supervisor-pool", daemon=True).start()
            )
        except (RuntimeError, MemoryError) as error:  # the next loan or return tries again
            self._is_connecting = False
            pool_limits.warn_of_failure(error)

    def _open(self) -> None:
        while True:
            with self._lock:
                if not self._needs_connection():
                    self._is_connecting = False
                    return
            try:
                conn = self._connect()
            except Exception as error:  # includes errors from resolving the connection string
                self._note_failure(error)
                time.sleep(pool_limits.RECONNECT_DELAY_S)
            else:
                with self._lock:
                    self._add(conn)
                self.give_back(conn)

    def _expire(self) -> None:
        with self._lock:
            self._drop_expired_idle()
            self._expiry_scheduled = bool(self._idle)
            if self._expiry_scheduled:
                self._loop.call_later(pool_limits.EXPIRY_INTERVAL_S, self._expire)

    def _waiting(self) -> list[Waiter]:
        with self._lock:
            return [request.waiter for request in self._requests]

    def close(self) -> None:
        """Close the idle connections now, and the others when they come back."""
        with self._lock:
            self._closed = True
            self._drop_expired_idle()
