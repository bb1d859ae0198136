"""Sizes a worker's pools for `SUPERVISOR_POOL_SIZE=auto`.

    a handler waits at a full pool --> ask the server how many connections are free --> resize by one step
                                       ^-- when that step is used up, and every two seconds while a pool is enlarged

A pool may grow while more than a quarter of the allowed connections are free. It gives connections up while less than a
tenth are free. All workers may decide at the same moment, so each one takes or gives up only its share.

A pooler has a limit of its own. Unless the user has stated a maximum, a pool there takes only connections that a probe
has just found free beyond a *reserve*, and gives connections up while less than half of the reserve is free. A pooler
in session mode cannot be told from a plain proxy, so both are probed. The probe of a proxy finds no limit.

Always true: a size is at least the pool's `minimum`. The size only permits connections: a pool opens one when a handler
waits, and closes it when it has been idle (pool_limits.py). If the server does not answer, no pool grows.

Elsewhere: the statement (`connection_limits` in core/db/queries/worker.sql); the probe (pooler_probe.py).
"""

import asyncio
import contextvars
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.pool_limits import AnyPool
from supervisor.core.runtime.clock import jitter
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.errors import DatabaseUnavailable

_GROW_ABOVE_FREE_SHARE: Final = 0.25
_SHRINK_BELOW_FREE_SHARE: Final = 0.1
_EVERY_S: Final = 2.0
_STEP: Final = 8
"""The most connections that a worker adds before it asks again."""
_PROBED_STEP: Final = 20
"""The same after a probe, which takes longer, and which no other worker makes at the same time."""
_STEP_S: Final = 0.05
_GROW_TIMEOUT_S: Final = 2.0
_GROW_IDLE_S: Final = 0.3
_MIN_RESERVE: Final = 6
_MAX_RESERVE: Final = 30
_PROBE_PAUSES_S: Final = (0.0, 0.2, 1.0, 2.0, 10.0, 30.0)
"""By the number of probes in a row that have added nothing. A probe of a full pooler delays its other clients."""
_CLIENT_LIMIT_S: Final = 600.0
"""For how long probes stay below the number of clients at which the pooler has refused one."""
_DEFAULT_REMEDY: Final = "keep transactions shorter, and do not open one inside another"
_POOLER_REMEDY: Final = "enlarge the pooler's pool (default_pool_size in PgBouncer), or set SUPERVISOR_POOL_MAX"

log = get_logger("worker")


class ConnectionLimit(NamedTuple):
    """A limit on connections, of the server, the database or the role, and the number of *workers* that share it."""

    allowed: int
    used: int
    workers: int
    name: str = "the server's max_connections"
    is_pooled: bool = False
    """Whether it was read through a pooler in transaction mode."""
    is_proxied: bool = False
    """Whether it was read through one of SUPERVISOR_DIRECT_HOSTS that is not the server itself."""


def share_of(limits: Sequence[ConnectionLimit], *, are_needed: bool = False) -> float:
    """How many more connections one worker may open under all *limits*. Negative if it should close some.

    A part of each limit stays free. If the connections *are_needed* to run jobs at all, it is small on a large server.
    """

    def share_under(limit: ConnectionLimit) -> float:
        free = limit.allowed - limit.used
        size = min(limit.allowed, _MAX_RESERVE / _GROW_ABOVE_FREE_SHARE) if are_needed else limit.allowed
        if free < _SHRINK_BELOW_FREE_SHARE * size:
            return (free - _SHRINK_BELOW_FREE_SHARE * size) / max(1, limit.workers)
        return max(0.0, free - _GROW_ABOVE_FREE_SHARE * size) / max(1, limit.workers)

    return min(map(share_under, limits))


class PoolSizer:
    """Changes the sizes of *pools*. Create it on their event loop.

    Args:
        max_size: Returns the largest size, which is the worker's current concurrency.
        read_limits: Queries the server.
        probe: `free_connections` for the pools' URL.
        configured_max: SUPERVISOR_POOL_MAX.
    """

    def __init__(
        self,
        pools: Sequence[AnyPool],
        max_size: Callable[[], int],
        read_limits: Callable[[], Awaitable[Sequence[ConnectionLimit]]],
        probe: Callable[[int, int | None, Callable[[int], None]], AbstractAsyncContextManager[int | None]],
        configured_max: int | None,
    ) -> None:
        self._pools = pools
        self._slots = max_size
        self._read_limits = read_limits
        self._probe = probe
        self._configured_max = configured_max
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._full = asyncio.Event()
        self._vain_probes = 0  # consecutive probes that have found no connection to add
        self._probed_at = -math.inf
        self._is_reserve_low = False
        self._max_clients = 0
        self._refused_at = -math.inf
        self._limit_remedy = _DEFAULT_REMEDY
        self._log_throttle = LogThrottle(60.0)
        for pool in pools:
            pool.on_full = self._pool_is_full

    @property
    def remedy(self) -> str:
        """What to do if handlers keep waiting for connections."""
        if any(pool.stats()[2] and pool.size >= self._max_size() for pool in self._pools):
            return "raise SUPERVISOR_POOL_MAX" if self._max_size() < self._slots() else _DEFAULT_REMEDY
        return self._limit_remedy

    def _max_size(self) -> int:
        return min(self._slots(), self._configured_max or self._slots())

    def _pool_is_full(self) -> None:
        if not self._full.is_set():
            self._loop.call_soon_threadsafe(self._start, context=contextvars.Context())

    def _start(self) -> None:
        self._full.set()
        if self._task is None or self._task.done():
            self._task = asyncio.Task(self._run(), context=contextvars.Context())

    async def _run(self) -> None:
        while True:
            pause_s = _EVERY_S
            try:
                pause_s = await self._step()
            except DatabaseUnavailable as error:  # the parent logs the outage
                log.debug("database.unreachable", reason=error.reason)
            except DatabaseError as error:
                self._log_throttle.emit(log.warning, "pool.not_resized", reason=first_line(error))
            await asyncio.sleep(pause_s)
            self._full.clear()
            if pause_s < _EVERY_S and not self._undersized_pools():
                await wait_at_most(self._full, _EVERY_S - pause_s)
            self._full.clear()
            if not any(_needs_more_than_minimum(pool) for pool in self._pools):
                break
        for pool in self._pools:
            pool.size = pool.minimum

    async def _step(self) -> float:
        """Resize the pools once. Return the least time until the next step."""
        limits = await self._read_limits()
        share, tightest = min((share_of([limit]), limit) for limit in limits)
        self._limit_remedy = _DEFAULT_REMEDY
        if share < 1:
            self._limit_remedy = f"raise {tightest.name}: {tightest.used} of {tightest.allowed} connections are in use"
        if (tightest.is_pooled or tightest.is_proxied) and self._configured_max is None:
            return await self._step_behind_pooler(share, tightest)
        keeps_growing = share >= 1 and bool(self._undersized_pools())
        self._resize(self._pools, min(_STEP, share))
        return _STEP_S if keeps_growing else _EVERY_S

    async def _step_behind_pooler(self, share: float, limit: ConnectionLimit) -> float:
        for pool in self._pools:
            pool.closes_idle_early = limit.is_pooled  # other workers' probes count an idle connection as free
        self._resize(self._pools, min(0, share))
        if share <= 0:  # a probe would make the pooler open more connections
            return _EVERY_S
        if share >= 1:
            self._limit_remedy = _POOLER_REMEDY
        undersized = self._undersized_pools()
        pause_s = _PROBE_PAUSES_S[self._vain_probes if undersized else -1]
        if self._is_reserve_low and any(pool.size > pool.minimum for pool in self._pools):
            pause_s = min(pause_s, _EVERY_S)
        if (remaining_s := self._probed_at + pause_s - time.monotonic()) > 0:
            return min(remaining_s, _EVERY_S) if undersized else _EVERY_S / 2
        # The reserve is for applications, for our own statements, and for the pools that are not in use now.
        reserve = min(_MAX_RESERVE, _MIN_RESERVE + self._pools[0].minimum * limit.workers)
        # Workers probe in turn, so each may take the shares of all.
        missing = sum(max(_STEP, self._max_size() - pool.size) for pool in undersized)
        step = min(_PROBED_STEP, missing, math.ceil(share * max(1, limit.workers)))
        own_connections = sum(pool.stats()[0] for pool in undersized) if limit.is_pooled else None
        if limit.is_proxied:  # the server's own reserve is in the share already, and the probe must not use it up
            reserve = max(1, min(reserve, int((1 - _SHRINK_BELOW_FREE_SHARE) * limit.allowed) - limit.used - step))
        probe_size = min(reserve + step, limit.allowed - limit.used - 1)
        if time.monotonic() < self._refused_at + _CLIENT_LIMIT_S:
            probe_size = min(probe_size, self._max_clients - self._open_count())
            if probe_size <= reserve:
                self._limit_remedy = "let the pooler accept more clients (max_client_conn in PgBouncer)"
                return _EVERY_S
        async with self._probe(probe_size, own_connections, self._note_refusal) as free:
            if free is None:
                return _STEP_S * jitter.uniform(1, 2 * max(1, limit.workers))
            self._probed_at = time.monotonic()
            log.debug("pool.probed", free=free, reserve=reserve, sizes=[pool.size for pool in self._pools])
            was_reserve_low = self._is_reserve_low
            self._is_reserve_low = free < reserve // 2
            if was_reserve_low and self._is_reserve_low:  # a single probe may just have been slow
                self._resize(self._pools, free - reserve // 2)
            if free > reserve:
                self._vain_probes = 0
                await self._grow_now(undersized, free - reserve)
            else:
                self._vain_probes = min(self._vain_probes + bool(undersized), len(_PROBE_PAUSES_S) - 1)
        return _STEP_S

    def _open_count(self) -> int:
        return sum(pool.stats()[0] for pool in self._pools)

    def _note_refusal(self, accepted: int) -> None:
        self._max_clients = self._open_count() + accepted - _MIN_RESERVE
        self._refused_at = time.monotonic()
        self._is_reserve_low = True  # unlike a slow probe, a refusal needs no confirmation

    async def _grow_now(self, pools: Sequence[AnyPool], count: int) -> None:
        """Let *pools* open *count* more connections, but only now, because the next probe must see them."""
        self._resize(pools, count)
        started_at = last_waiter_at = now = time.monotonic()
        while now < min(started_at + _GROW_TIMEOUT_S, last_waiter_at + _GROW_IDLE_S):
            await asyncio.sleep(_STEP_S / 2)
            now = time.monotonic()
            if not (growing := [pool for pool in pools if pool.stats()[0] < pool.size]):
                break
            if any(pool.stats()[2] for pool in growing):
                last_waiter_at = now
        self._resize(pools, 0)

    def _undersized_pools(self) -> list[AnyPool]:
        """The pools that have more handlers than connections, and have not reached their maximum."""
        sizes = [(pool, pool.size, *pool.stats()) for pool in self._pools]
        return [
            pool for pool, size, open_count, _, waiting in sizes if size < min(self._max_size(), open_count + waiting)
        ]

    def _resize(self, pools: Sequence[AnyPool], share: float) -> None:
        in_use = sum(any(pool.stats()) for pool in pools)
        for pool in pools:
            # Random rounding keeps the sum over all workers right, even if each share is less than one connection.
            change = math.floor(share / max(1, in_use) + jitter.random())
            # A shrink may be under way.
            max_size = self._max_size() if share > 0 else min(self._max_size(), pool.size)
            pool.size = max(pool.minimum, min(max_size, pool.stats()[0] + change))
            pool.grow()

    def close(self) -> None:
        """Stop changing the sizes."""
        for pool in self._pools:
            pool.on_full = None
        if self._task is not None:
            self._task.cancel()


def _needs_more_than_minimum(pool: AnyPool) -> bool:
    open_count, _, waiting = pool.stats()
    return open_count > pool.minimum or waiting > 0
