"""Lists, checks and closes the connections of Django and SQLAlchemy, without importing either.

Always true: each function acts on the calling thread. Connections inside `atomic()` are not closed.

Elsewhere: when a run's connections are closed (django_threads.py).
"""

import select
import sys
from collections.abc import Callable
from typing import Any, Final

from supervisor.core.runtime.log import LogThrottle, get_logger

type Run = Any  # this package may not import state/run.py

#: So long before `kill_after` has passed, a job's queries are ended.
HANG_UP_BEFORE_KILL_S: Final = 1.5
#: After so long without a run, a thread releases the connections that hooks have opened in it.
IDLE_S: Final = 1.0

log = get_logger("worker")
_log_throttle = LogThrottle(60.0)
# In a fork: freeing these could make drivers close the worker's connections.
_inherited_connections: Final[list[object]] = []


def close_stale_connections() -> None:
    """Close this thread's Django connections that are broken or too old; the next query opens new ones."""
    for_each_open(close_if_stale)


def close_if_stale(wrapper: Any) -> None:
    """Do what Django does before a request, and also close a connection that the server has closed."""
    _close_if_broken(wrapper)
    wrapper.close_if_unusable_or_obsolete()


def close_broken_connections() -> None:
    """Close this thread's Django connections that are broken. The others stay open at any age."""
    for_each_open(_close_if_broken)


def _close_if_broken(wrapper: Any) -> None:
    if may_be_closed(wrapper.connection) and not wrapper.is_usable():
        wrapper.close()


def release_connections() -> None:
    """Release this thread's connections as at the end of a request. CONN_MAX_AGE decides which stay open."""
    for_each_open(lambda wrapper: wrapper.close_if_unusable_or_obsolete())


def close_all_connections() -> None:
    """Close this thread's connections. They open again when they are used."""
    for_each_open(lambda wrapper: wrapper.close())


def close_pools() -> None:
    """Close Django's connection pools, whose threads would not survive a fork."""
    connections = django_connections()
    for wrapper in () if connections is None else connections.all(initialized_only=True):
        if _is_pooled(wrapper):
            wrapper.close_pool()


def forget_pools() -> None:
    """Make Django connect without its pools from now on."""
    connections = django_connections()
    for database in () if connections is None else connections.settings.values():
        database["OPTIONS"].pop("pool", None)


def atomic_blocks() -> list[tuple[Any, Any]]:
    """The `atomic()` blocks that this thread is in, as (connection, block) pairs."""
    connections = django_connections()
    wrappers = () if connections is None else connections.all(initialized_only=True)
    return [(wrapper, block) for wrapper in wrappers for block in wrapper.atomic_blocks]


def forget_connections() -> None:
    """In a fork: make Django and SQLAlchemy reconnect. Processes that share a socket receive each other's replies."""
    if (connections := django_connections()) is not None:
        forget_pools()  # they have the worker's connections
        for wrapper in connections.all(initialized_only=True):
            if wrapper.vendor != "sqlite":  # it has no socket, and may be in memory
                _inherited_connections.append(wrapper.connection)
                wrapper.connection = None
    if (sqlalchemy := sys.modules.get("sqlalchemy")) is not None:

        def replace(conn: object, record: Any, proxy: Any) -> None:
            if "opened_in_fork" not in record.info and "sqlite" not in type(conn).__module__:
                _inherited_connections.append(conn)
                record.dbapi_connection = proxy.dbapi_connection = None
                raise sqlalchemy.exc.DisconnectionError("the connection belongs to the worker")

        sqlalchemy.event.listen(
            sqlalchemy.pool.Pool, "connect", lambda _, new_record: new_record.info.update(opened_in_fork=True)
        )
        sqlalchemy.event.listen(sqlalchemy.pool.Pool, "checkout", replace)


def django_connections() -> Any:
    """Django's connections. None if this process does not use Django."""
    django, conf = sys.modules.get("django.db"), sys.modules.get("django.conf")
    return None if django is None or conf is None or not conf.settings.configured else django.connections


def open_connections() -> list[Any]:
    """The Django connections of this thread that are open."""
    connections = django_connections()
    try:
        wrappers = () if connections is None else connections.all(initialized_only=True)
    except Exception as error:  # the settings have no usable databases: a run that needs one gets this error
        warn_not_closed(error)
        return []
    return [wrapper for wrapper in wrappers if wrapper.connection is not None]


def for_each_open(action: Callable[[Any], None], wrappers: list[Any] | None = None) -> None:
    """Call *action* with each open connection of this thread that is not in a transaction."""
    for wrapper in open_connections() if wrappers is None else wrappers:
        if wrapper.connection is not None and not wrapper.in_atomic_block:
            try:
                action(wrapper)
            except Exception as error:  # a driver or a Django backend failed: the run will get its own error
                warn_not_closed(error)


def _is_pooled(wrapper: Any) -> bool:
    return getattr(wrapper, "pool", None) is not None


def warn_not_closed(error: Exception) -> None:
    """Log that a connection could not be checked or closed."""
    _log_throttle.emit(log.warning, "connection.not_closed", reason=repr(error), framework="django")


def may_be_closed(connection: Any) -> bool:
    """Whether *connection* is closed or has unsolicited data to read, which usually announces a disconnect."""
    if getattr(connection, "closed", False):
        return True
    try:
        poll = select.poll()
        poll.register(connection.fileno(), select.POLLIN)
        return bool(poll.poll(0))
    except AttributeError:  # a database without a socket
        return False
    except Exception:  # the driver has just found that it is lost
        return True
