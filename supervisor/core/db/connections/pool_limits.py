"""What the two pools of handlers have in common: their limits, and the error for a wait that takes too long.

Elsewhere: the pools (async_pool.py, thread_pool.py); changing the size (pool_sizer.py).
"""

import logging
import time
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from psycopg_pool import PoolTimeout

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


class PoolLimits:
    """How many connections a pool may have, and for how long it keeps them."""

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

    def note_failure(self, error: Exception, open_count: int) -> None:
        """Record and log a failed attempt to connect, made while *open_count* connections were open."""
        self.connect_error = mask(describe_connect_error(error))
        self.failures_while_empty += not open_count
        warn_of_failure(error)

    def note_connected(self) -> None:
        """Record that a connection was opened."""
        self.connect_error, self.failures_while_empty = "", 0

    def has_expired(self, idle_s: float, open_count: int) -> bool:
        """Whether to close a connection that has been idle for *idle_s* seconds, if *open_count* are open."""
        extra_max_idle_s = _SHORT_IDLE_S if self.closes_idle_early else MAX_EXTRA_IDLE_S
        return open_count > self.size or idle_s >= (extra_max_idle_s if open_count > self.minimum else MAX_IDLE_S)

    def timeout_error(self, open_count: int) -> PoolTimeout:
        """The error for a handler that got no connection in time, if *open_count* connections are open."""
        if open_count < self.size and self.connect_error:
            return PoolUnavailable(f"no connection was available in time, because of this error: {self.connect_error}")
        if open_count < self.size:
            return PoolTimeout("no connection was available in time")
        return PoolExhausted(
            f"no connection was available in time, because handlers were using all {open_count} of the worker's pool. "
            "Keep transactions shorter, or raise SUPERVISOR_POOL_SIZE"
        )


def new_expiry_time() -> float:
    """The monotonic time after which a connection that was just opened is replaced."""
    return time.monotonic() + _MAX_AGE_S * jitter.uniform(0.95, 1.0)


def warn_of_failure(error: Exception) -> None:
    """Log a failed attempt to connect."""
    _log.warning("error connecting in %r: %s", POOL_NAME, str(error) or type(error).__name__)
