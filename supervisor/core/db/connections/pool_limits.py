"""What the two pools of handlers have in common: their bookkeeping, their limits, and the errors of a long wait.

Elsewhere: the pools (async_pool.py, thread_pool.py); changing the size (pool_sizer.py).
"""

import logging
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from psycopg_pool import PoolTimeout

from supervisor.core.db.connections.lent_connection import AsyncLentConnection, LentConnection
from supervisor.core.db.connections.link import describe_connect_error
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.runtime.clock import jitter
from supervisor.core.runtime.secrets import mask

POOL_NAME: Final = "handlers"
RECONNECT_DELAY_S: Final = 0.5
"""The pause after a failed attempt to connect."""
EXPIRY_INTERVAL_S: Final = 1.0
"""The interval at which idle connections expire."""
MAX_IDLE_S: Final = 60.0
MAX_EXTRA_IDLE_S: Final = 10.0
_SHORT_IDLE_S: Final = 2.0
_MAX_AGE_S: Final = 3600.0

_log = logging.getLogger("psycopg.pool")


class PoolExhausted(PoolTimeout):
    """All connections of a pool were in use for as long as a handler waited."""

    held_only_by_others = False
    """Whether the waiting job held none of them."""


class PoolUnavailable(PoolExhausted):
    """A pool had no free connection, and could not open one for as long as a handler waited."""


class Borrower(Protocol):
    """A run that borrows connections."""

    job: ClaimedJob


class Waiter(NamedTuple):
    """A handler that has been waiting for a connection *since* a monotonic time."""

    run: Borrower | None
    since: float


class Pool[Conn: AsyncLentConnection | LentConnection, Request](ABC):
    """The connections of a pool, how many it may have, and for how long it keeps them. It neither waits nor locks."""

    def __init__(self, size: int) -> None:
        self.size = size
        """The most connections that may be open now."""
        self.minimum = size
        """The configured size. Connections beyond it are closed sooner."""
        self.closes_idle_early = False
        """Whether connections beyond `minimum` are closed almost as soon as they are idle."""
        self.on_full: Callable[[], None] | None = None
        """Called, in any thread, when a handler has to wait and the pool may not open another connection."""
        self.connect_error = ""
        """Why the last attempt to connect failed. Empty if it succeeded."""
        self.failures_while_empty = 0
        """Consecutive failures to connect while no connection was open. If any, the pool retries without a waiter."""
        self._expires_at: dict[Conn, float] = {}  # when each open connection expires
        self._idle: list[tuple[Conn, float]] = []  # (connection, idle since), most recent last
        self._requests: deque[Request] = deque()
        self._closed = False

    @abstractmethod
    def grow(self) -> None:
        """Open connections if handlers are waiting and the size allows it."""

    @abstractmethod
    def _waiting(self) -> list[Waiter]:
        """The handlers that wait for a connection, the earliest first."""

    def _has_requests(self) -> bool:
        return bool(self._requests)

    def stats(self) -> tuple[int, int, int]:
        """How many connections are open and idle, and how many handlers wait."""
        return len(self._expires_at), len(self._idle), len(self._requests)

    def waiters(self) -> list[Waiter]:
        """The handlers that wait for others to return a connection, because the pool may not open one for them."""
        return self._waiting()[max(0, self.size - len(self._expires_at)) :] if self._requests else []

    def _needs_connection(self) -> bool:
        has_room = len(self._expires_at) < self.size and not self._closed
        return has_room and (self._has_requests() or self.failures_while_empty > 0)

    def _report_if_full(self) -> None:
        if self.on_full is not None and len(self._expires_at) + len(self._requests) > self.size:
            self.on_full()

    def _note_failure(self, error: Exception) -> None:
        self.connect_error = mask(describe_connect_error(error))
        self.failures_while_empty += not self._expires_at
        warn_of_failure(error)

    def _add(self, conn: Conn) -> None:
        self.connect_error, self.failures_while_empty = "", 0
        self._expires_at[conn] = time.monotonic() + _MAX_AGE_S * jitter.uniform(0.95, 1.0)
        conn.waiters = self._requests

    def _must_drop(self, conn: Conn, now: float) -> bool:
        is_surplus = self._closed or len(self._expires_at) > self.size
        return is_surplus or not conn.is_reusable or now > self._expires_at[conn]

    def _drop(self, conn: Conn) -> None:
        del self._expires_at[conn]
        conn.pgconn.finish()

    def _drop_expired_idle(self) -> None:
        now = time.monotonic()
        while self._idle and now - self._idle[0][1] >= self._max_idle_s():
            self._drop(self._idle.pop(0)[0])

    def _max_idle_s(self) -> float:
        if self._closed or len(self._expires_at) > self.size:
            return 0.0
        if len(self._expires_at) > self.minimum:
            return _SHORT_IDLE_S if self.closes_idle_early else MAX_EXTRA_IDLE_S
        return MAX_IDLE_S

    def _timeout_error(self) -> PoolTimeout:
        open_count = len(self._expires_at)
        if open_count < self.size and self.connect_error:
            return PoolUnavailable(f"no connection was available in time, because of this error: {self.connect_error}")
        if open_count < self.size:
            return PoolTimeout("no connection was available in time")
        return PoolExhausted(
            f"no connection was available in time, because handlers were using all {open_count} of the worker's pool. "
            "Keep transactions shorter, or raise SUPERVISOR_POOL_SIZE"
        )


type AnyPool = Pool[Any, Any]


def warn_of_failure(error: Exception) -> None:
    _log.warning("error connecting in %r: %s", POOL_NAME, str(error) or type(error).__name__)
