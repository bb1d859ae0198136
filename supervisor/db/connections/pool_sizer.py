"""Sizes a worker's pools for `SUPERVISOR_POOL_SIZE=auto`.

    a handler waits at a full pool --> ask the server how many connections are free --> resize
                                       ^-- again every two seconds, until the pools are back at their least size

A pool may grow while more than a quarter of the allowed connections are free. It gives connections up while less than a
tenth are free. All workers may decide at the same moment, so each one takes or gives up only its share.

Always true: a size is at least the pool's `least`. The size only permits connections: a pool opens one when a handler
waits, and closes it when it has been idle (pool_limits.py). If the server does not answer, the sizes stay as they are.

Elsewhere: the statement (`connection_limits` in db/queries/worker.sql).
"""

import asyncio
import contextvars
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple, Protocol

from supervisor.db.connections.link import DatabaseError, first_line
from supervisor.db.connections.pool_limits import PoolLimits
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime.clock import jitter
from supervisor.runtime.log import LogThrottle, get_logger

_GROW_ABOVE: Final = 0.25
_SHRINK_BELOW: Final = 0.1
_EVERY_S: Final = 2.0

log = get_logger("worker")


class ConnectionLimit(NamedTuple):
    """A limit on connections, of the server, the database or the role, and the number of *workers* that share it."""

    allowed: int
    used: int
    workers: int


def share_of(limits: Sequence[ConnectionLimit]) -> float:
    """How many more connections one worker may open under all *limits*. Negative if it should close some."""

    def under(limit: ConnectionLimit) -> float:
        free = limit.allowed - limit.used
        if free < _SHRINK_BELOW * limit.allowed:
            return (free - _SHRINK_BELOW * limit.allowed) / max(1, limit.workers)
        return max(0.0, free - _GROW_ABOVE * limit.allowed) / max(1, limit.workers)

    return min(map(under, limits))


class Resizable(Protocol):
    """A pool."""

    limits: PoolLimits

    def grow(self) -> None: ...
    def stats(self) -> tuple[int, int, int]: ...


class PoolSizer:
    """Changes the sizes of *pools*. Create it on their event loop.

    Args:
        most: Returns the largest size, which is the worker's current concurrency.
        read_limits: Queries the server.
    """

    def __init__(
        self,
        pools: Sequence[Resizable],
        most: Callable[[], int],
        read_limits: Callable[[], Awaitable[Sequence[ConnectionLimit]]],
    ) -> None:
        self._pools = pools
        self._most = most
        self._read_limits = read_limits
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._repeats = LogThrottle(60.0)
        for pool in pools:
            pool.limits.on_full = self._pool_is_full

    def _pool_is_full(self) -> None:
        if self._task is None or self._task.done():
            self._loop.call_soon_threadsafe(self._begin, context=contextvars.Context())

    def _begin(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.Task(self._run(), context=contextvars.Context())

    async def _run(self) -> None:
        while True:
            try:
                self._resize(share_of(await self._read_limits()))
            except DatabaseUnavailable as error:  # the parent logs the outage
                log.debug("database.unreachable", reason=error.reason)
            except DatabaseError as error:
                self._repeats.tell(log.warning, "pool.not_resized", reason=first_line(error))
            await asyncio.sleep(_EVERY_S)
            if not any(_needs_more_than_least(pool) for pool in self._pools):
                break
        for pool in self._pools:
            pool.limits.size = pool.limits.least

    def _resize(self, share: float) -> None:
        in_use = sum(any(pool.stats()) for pool in self._pools)
        for pool in self._pools:
            # Random rounding keeps the sum over all workers right, even if each share is less than one connection.
            more = math.floor(share / max(1, in_use) + jitter.random())
            pool.limits.size = max(pool.limits.least, min(self._most(), pool.stats()[0] + more))
            pool.grow()

    def close(self) -> None:
        """Stop changing the sizes."""
        for pool in self._pools:
            pool.limits.on_full = None
        if self._task is not None:
            self._task.cancel()


def _needs_more_than_least(pool: Resizable) -> bool:
    opened, _, waiting = pool.stats()
    return opened > pool.limits.least or waiting > 0
