"""Sizes a worker's pools for `SUPERVISOR_POOL_SIZE=auto`.

    a handler waits at a full pool --> ask the server how many connections are free --> resize by one step
                                       ^-- when that step is used up, and every two seconds while a pool is enlarged

A pool may grow while more than a quarter of the allowed connections are free. It gives connections up while less than a
tenth are free. All workers may decide at the same moment, so each one takes or gives up only its share.

A pooler has a limit of its own. Unless the user has stated a maximum, a pool there takes only connections that a probe
has just found free beyond a *reserve*, and gives connections up while less than half of the reserve is free. A pooler
in session mode cannot be told from a plain proxy, so both are probed. The probe of a proxy finds no limit.

Always true: a size is at least the pool's `least`. The size only permits connections: a pool opens one when a handler
waits, and closes it when it has been idle (pool_limits.py). If the server does not answer, no pool grows.

Elsewhere: the statement (`connection_limits` in db/queries/worker.sql); the probe (pooler_probe.py).
"""

import asyncio
import contextvars
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple, Protocol

from supervisor.db.connections.link import DatabaseError, first_line
from supervisor.db.connections.pool_limits import PoolLimits
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime.clock import jitter
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.pauses import wait_at_most

_GROW_ABOVE: Final = 0.25
_SHRINK_BELOW: Final = 0.1
_EVERY_S: Final = 2.0
_STEP: Final = 8
"""The most connections that a worker adds before it asks again."""
_PROBED_STEP: Final = 20
"""The same after a probe, which takes longer, and which no other worker makes at the same time."""
_STEP_S: Final = 0.05
_TAKE_WITHIN_S: Final = 2.0
_TAKEN_AFTER_S: Final = 0.3
_LEAST_RESERVE: Final = 6
_MOST_RESERVE: Final = 30
_PROBE_PAUSES_S: Final = (0.0, 0.2, 1.0, 2.0, 10.0, 30.0)
"""By the number of probes in a row that have added nothing. A probe of a full pooler delays its other clients."""
_CLIENT_LIMIT_S: Final = 600.0
"""For how long probes stay below the number of clients at which the pooler has refused one."""
_SHORTER: Final = "keep transactions shorter, and do not open one inside another"
_OF_POOLER: Final = "enlarge the pooler's pool (default_pool_size in PgBouncer), or set SUPERVISOR_POOL_MAX"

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
        probe: `free_connections` for the pools' URL.
        stated_most: SUPERVISOR_POOL_MAX.
    """

    def __init__(
        self,
        pools: Sequence[Resizable],
        most: Callable[[], int],
        read_limits: Callable[[], Awaitable[Sequence[ConnectionLimit]]],
        probe: Callable[[int, int | None, Callable[[int], None]], AbstractAsyncContextManager[int | None]],
        stated_most: int | None,
    ) -> None:
        self._pools = pools
        self._slots = most
        self._read_limits = read_limits
        self._probe = probe
        self._stated_most = stated_most
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._full = asyncio.Event()
        self._vain_probes = 0
        self._probed_at = -math.inf
        self._is_short = False
        self._max_clients = 0
        self._refused_at = -math.inf
        self._obstacle = _SHORTER
        self._repeats = LogThrottle(60.0)
        for pool in pools:
            pool.limits.on_full = self._pool_is_full

    @property
    def remedy(self) -> str:
        """What to do if handlers keep waiting for connections."""
        if any(pool.stats()[2] and pool.limits.size >= self._most() for pool in self._pools):
            return "raise SUPERVISOR_POOL_MAX" if self._most() < self._slots() else _SHORTER
        return self._obstacle

    def _most(self) -> int:
        return min(self._slots(), self._stated_most or self._slots())

    def _pool_is_full(self) -> None:
        if not self._full.is_set():
            self._loop.call_soon_threadsafe(self._begin, context=contextvars.Context())

    def _begin(self) -> None:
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
                self._repeats.tell(log.warning, "pool.not_resized", reason=first_line(error))
            await asyncio.sleep(pause_s)
            self._full.clear()
            if pause_s < _EVERY_S and not self._wanting():
                await wait_at_most(self._full, _EVERY_S - pause_s)
            self._full.clear()
            if not any(_needs_more_than_least(pool) for pool in self._pools):
                break
        for pool in self._pools:
            pool.limits.size = pool.limits.least

    async def _step(self) -> float:
        """Resize the pools once. Return the least time until the next step."""
        limits = await self._read_limits()
        share, tightest = min((share_of([limit]), limit) for limit in limits)
        self._obstacle = _SHORTER
        if share < 1:
            self._obstacle = f"raise {tightest.name}: {tightest.used} of {tightest.allowed} connections are in use"
        if (tightest.is_pooled or tightest.is_proxied) and self._stated_most is None:
            return await self._step_behind_pooler(share, tightest)
        may_go_on = share >= 1 and bool(self._wanting())
        self._resize(self._pools, min(_STEP, share))
        return _STEP_S if may_go_on else _EVERY_S

    async def _step_behind_pooler(self, share: float, limit: ConnectionLimit) -> float:
        for pool in self._pools:
            pool.limits.closes_soon = limit.is_pooled  # other workers' probes count an idle connection as free
        self._resize(self._pools, min(0, share))
        if share <= 0:  # a probe would make the pooler open more connections
            return _EVERY_S
        if share >= 1:
            self._obstacle = _OF_POOLER
        wanting = self._wanting()
        pause_s = _PROBE_PAUSES_S[self._vain_probes if wanting else -1]
        if self._is_short and any(pool.limits.size > pool.limits.least for pool in self._pools):
            pause_s = min(pause_s, _EVERY_S)
        if (left_s := self._probed_at + pause_s - time.monotonic()) > 0:
            return min(left_s, _EVERY_S) if wanting else _EVERY_S / 2
        # The reserve is for applications, for our own statements, and for the pools that are not in use now.
        reserve = min(_MOST_RESERVE, _LEAST_RESERVE + self._pools[0].limits.least * limit.workers)
        # Workers probe in turn, so each may take the shares of all.
        missing = sum(max(_STEP, self._most() - pool.limits.size) for pool in wanting)
        step = min(_PROBED_STEP, missing, math.ceil(share * max(1, limit.workers)))
        own = sum(pool.stats()[0] for pool in wanting) if limit.is_pooled else None
        if limit.is_proxied:  # the server's own reserve is in the share already, and the probe must not use it up
            reserve = max(1, min(reserve, int((1 - _SHRINK_BELOW) * limit.allowed) - limit.used - step))
        wanted = min(reserve + step, limit.allowed - limit.used - 1)
        if time.monotonic() < self._refused_at + _CLIENT_LIMIT_S:
            wanted = min(wanted, self._max_clients - self._opened())
            if wanted <= reserve:
                self._obstacle = "let the pooler accept more clients (max_client_conn in PgBouncer)"
                return _EVERY_S
        async with self._probe(wanted, own, self._note_refusal) as free:
            if free is None:
                return _STEP_S * jitter.uniform(1, 2 * max(1, limit.workers))
            self._probed_at = time.monotonic()
            log.debug("pool.probed", free=free, reserve=reserve, sizes=[pool.limits.size for pool in self._pools])
            was_short, self._is_short = self._is_short, free < reserve // 2
            if was_short and self._is_short:  # a single probe may just have been slow
                self._resize(self._pools, free - reserve // 2)
            if free > reserve:
                self._vain_probes = 0
                await self._take(wanting, free - reserve)
            else:
                self._vain_probes = min(self._vain_probes + bool(wanting), len(_PROBE_PAUSES_S) - 1)
        return _STEP_S

    def _opened(self) -> int:
        return sum(pool.stats()[0] for pool in self._pools)

    def _note_refusal(self, accepted: int) -> None:
        self._max_clients, self._refused_at = self._opened() + accepted - _LEAST_RESERVE, time.monotonic()
        self._is_short = True  # unlike a slow probe, a refusal needs no confirmation

    async def _take(self, pools: Sequence[Resizable], count: int) -> None:
        """Let *pools* open *count* more connections, but only now, because the next probe must see them."""
        self._resize(pools, count)
        began = wanted_at = now = time.monotonic()
        while now < min(began + _TAKE_WITHIN_S, wanted_at + _TAKEN_AFTER_S):
            await asyncio.sleep(_STEP_S / 2)
            now = time.monotonic()
            if not (growing := [pool for pool in pools if pool.stats()[0] < pool.limits.size]):
                break
            if any(pool.stats()[2] for pool in growing):
                wanted_at = now
        self._resize(pools, 0)

    def _wanting(self) -> list[Resizable]:
        """The pools that have more handlers than connections, and have not reached their maximum."""
        sizes = [(pool, pool.limits.size, *pool.stats()) for pool in self._pools]
        return [pool for pool, size, opened, _, waiting in sizes if size < min(self._most(), opened + waiting)]

    def _resize(self, pools: Sequence[Resizable], share: float) -> None:
        in_use = sum(any(pool.stats()) for pool in pools)
        for pool in pools:
            # Random rounding keeps the sum over all workers right, even if each share is less than one connection.
            more = math.floor(share / max(1, in_use) + jitter.random())
            most = self._most() if share > 0 else min(self._most(), pool.limits.size)  # a shrink may be under way
            pool.limits.size = max(pool.limits.least, min(most, pool.stats()[0] + more))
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
