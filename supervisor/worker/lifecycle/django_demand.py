"""Counts the connections that Django may open in a worker, and warns at startup if the server allows fewer.

Django opens a connection in each thread that uses the ORM, so their number follows the slots unless it has a pool.

Elsewhere: the total and the remedy (db/connections/demand.py).
"""

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from supervisor.db.connections.demand import DjangoDatabase, DjangoDemand
from supervisor.db.connections.link import Link
from supervisor.db.queries import worker as worker_sql
from supervisor.model.handler import Handler
from supervisor.runtime.log import get_logger
from supervisor.settings import Settings
from supervisor.worker.leftovers.frameworks import django_connections

_DEFAULT_POOL_SIZE: Final = 4  # of psycopg_pool
_CHECKED_FILE: Final = "connections-checked"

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


async def warn_of_shortage(link: Link, settings: Settings, handlers: Collection[Handler[...]], shared: Path) -> None:
    """Warn if Django may use up the connections. Of the workers that share the directory, only the first checks."""

    async def check(conn: worker_sql.Connection) -> None:
        demand = DjangoDemand(settings, django_databases(settings, handlers), conn.info.host, conn.info.port)
        limit = min(await worker_sql.connection_limits(conn, settings.schema_), key=lambda limit: limit.allowed)
        if not limit.is_pooled and (reason := demand.shortage(limit.name, limit.allowed)):
            log.warning("connections.short", reason=reason, remedy=demand.remedy)

    try:
        (shared / _CHECKED_FILE).touch(exist_ok=False)
        await link.call(check)
    except FileExistsError:
        return
    except Exception as error:  # advice must not keep a worker from starting
        log.info("connections.unchecked", reason=repr(error))
