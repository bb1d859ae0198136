"""Closes the database connections that an application can open again by itself, before the fork server forks.

Celery's prefork pool leaves that to each child. Closing them once here is safer, and keeps new workers cheap.
"""

import gc
import sys
from collections.abc import Iterator
from typing import Any, Final

from supervisor.worker.frameworks import close_all_connections, close_pools

_DRIVERS: Final = ("psycopg", "psycopg2", "pymysql", "MySQLdb", "pg8000", "asyncpg")


def close_reopening() -> None:
    """Close Django's connections, and the idle connections of SQLAlchemy's pools."""
    close_all_connections()
    close_pools()
    if (pools := sys.modules.get("sqlalchemy.pool")) is not None:
        for pool in _objects(pools.QueuePool):
            if not isinstance(pool, pools.AsyncAdaptedQueuePool) and pool.checkedin():
                pool.dispose()


def has_open_connection() -> bool:
    """Whether a connection of a database driver is open. Unlike clients of Redis, these do not notice a fork."""
    return any(_is_driver(type(one)) and _is_open(one) for one in gc.get_objects())


def _objects(kind: type) -> Iterator[Any]:
    return (one for one in gc.get_objects() if issubclass(type(one), kind))  # isinstance would load lazy objects


def _is_driver(kind: type) -> bool:
    return kind.__name__.lower().endswith("connection") and str(kind.__module__).partition(".")[0] in _DRIVERS


def _is_open(connection: Any) -> bool:
    return bool(getattr(connection, "open", True)) and not getattr(connection, "closed", False)
