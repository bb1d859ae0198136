"""Counts the connections that Django may open in a worker, and warns at startup if the server allows fewer.

Django opens a connection in each thread that uses the ORM, so their number follows the slots unless it has a pool.
After that warning, slow calls get threads of their own only while the server has connections to spare.

Elsewhere: the total and the remedy (db/connections/demand.py); those threads (runtime/blocking_calls.py).
"""

import asyncio
import math
import os
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from supervisor.db.connections.demand import DjangoDatabase, DjangoDemand
from supervisor.db.connections.link import Link
from supervisor.db.connections.pool_sizer import share_of
from supervisor.db.queries import worker as worker_sql
from supervisor.model.handler import Handler
from supervisor.runtime.blocking_calls import own_thread_limit
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings
from supervisor.worker.leftovers.frameworks import django_connections
from supervisor.worker.services.shared_threads import SHARED_THREADS

_DEFAULT_POOL_SIZE: Final = 4  # of psycopg_pool
_CHECKED_FILE: Final = "connections-checked"
_RECOUNT_EVERY_S: Final = 1.0

log = get_logger("worker")


def django_databases(settings: Settings, handlers: Collection[Handler[...]]) -> list[DjangoDatabase]:
    """The databases that a worker with these *handlers* may use through Django. Empty without Django."""
    if (connections := django_connections()) is None:
        return []
    entries = connections.settings
    if settings.database_name in entries:  # a tenant's worker does not use the databases of other tenants
        entries = {alias: entries[alias] for alias in ("default", settings.database_name)}
    threads = 1 + max((_threads_for(handler, settings) for handler in handlers), default=settings.concurrency)
    return [_database(alias, entry, threads) for alias, entry in entries.items() if _is_postgresql(connections, alias)]


def _is_postgresql(connections: Any, alias: str) -> bool:
    from django.core.exceptions import ImproperlyConfigured

    try:
        return bool(connections[alias].vendor == "postgresql")
    except (ImproperlyConfigured, ImportError):  # without its driver, it opens no connections
        return False


def _threads_for(handler: Handler[...], settings: Settings) -> int:
    """How many threads may run *handler* or its steps, besides the one thread of Django's async ORM."""
    if handler.is_async and not handler.expects_steps:
        return 0
    return 1 if handler.main_thread and not settings.celery_threads else settings.concurrency


def _database(alias: str, entry: Mapping[str, Any], threads: int) -> DjangoDatabase:
    options, per_worker = entry["OPTIONS"], threads
    if pool := options.get("pool"):
        sizes = pool if isinstance(pool, Mapping) else {}
        min_size = sizes.get("min_size", _DEFAULT_POOL_SIZE)
        per_worker = max(min_size, min(threads, sizes.get("max_size") or min_size))
    hosts = entry["HOST"] or options.get("host") or (None if "service" in options else os.environ.get("PGHOST", ""))
    ports = entry["PORT"] or options.get("port") or os.environ.get("PGPORT") or 5432
    return DjangoDatabase(alias, hosts and str(hosts), str(ports), per_worker, bool(pool))


async def guard_connections(
    link: Link, settings: Settings, handlers: Collection[Handler[...]], shared: Path, *, has_one_job: bool
) -> None:
    """If Django may use up the connections, warn, and limit the extra threads until this task is cancelled.

    Of the workers that share the directory, only the first warns. A worker that *has_one_job* has at most one extra
    thread, and needs no limit.
    """

    async def check(conn: worker_sql.Connection) -> int:
        """Return how many connections a thread may open if they are short, and otherwise 0."""
        demand = DjangoDemand(settings, django_databases(settings, handlers), conn.info.host, conn.info.port)
        limit = min(await worker_sql.connection_limits(conn, settings.schema_), key=lambda limit: limit.allowed)
        if limit.is_pooled or not (reason := demand.shortage(limit.name, limit.allowed)):
            return 0
        if is_first:
            did = "slow steps get extra threads only while connections are free"
            log.warning("connections.short", reason=reason, remedy=demand.remedy, did=did)
        return len(demand.databases)

    is_first = _create(shared / _CHECKED_FILE)
    if has_one_job and not is_first:
        return
    own_thread_limit.most = 0  # until the answer is there
    try:
        per_thread = await link.call(check)
    except Exception as error:  # advice must not keep a worker from starting
        log.info("connections.unchecked", reason=repr(error))
        per_thread = 0
    if per_thread and not has_one_job:
        await _limit_threads(link, settings, per_thread)
    own_thread_limit.most = math.inf


def _create(file: Path) -> bool:
    """Create *file*, and return whether no other process has done so before."""
    try:
        file.touch(exist_ok=False)
    except OSError as error:  # without the directory, a repeated warning is better than none
        return not isinstance(error, FileExistsError)
    return True


async def _limit_threads(link: Link, settings: Settings, per_thread: int) -> None:
    """Whenever a call needs an extra thread, allow as many as this worker's share of the free connections covers.

    A thread may connect at any time, so each is assumed to need its connections still. A count is valid only briefly,
    because other supervisors and the application use the same server.
    """
    is_wanted, log_throttle = asyncio.Event(), LogThrottle(60.0)
    own_thread_limit.on_reached = partial(asyncio.get_running_loop().call_soon_threadsafe, is_wanted.set)
    try:
        while await is_wanted.wait():
            try:
                limits = await link.call(partial(worker_sql.connection_limits, schema=settings.schema_))
                own_thread_limit.most = share_of(limits) / per_thread - SHARED_THREADS
            except Exception as error:  # the calls keep waiting for a shared thread, and ask again
                log_throttle.emit(log.info, "connections.unchecked", reason=repr(error))
            await asyncio.sleep(_RECOUNT_EVERY_S)
            own_thread_limit.most = 0
            is_wanted.clear()
    finally:
        own_thread_limit.on_reached = None
