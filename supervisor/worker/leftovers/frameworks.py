"""Gives each run the setup and cleanup that Django and Flask give each request.

Django keeps a connection per thread, and closes or checks it between requests. A worker does the equivalent:

    before a synchronous run   its thread closes broken connections, and those older than CONN_MAX_AGE
    after a synchronous run    its thread returns pooled connections to Django's pool
    idle thread                releases its connections after a second, unless CONN_MAX_AGE keeps them open
    async handlers             share one thread, which releases its connections when the worker has been idle for a
                               second, and closes broken ones before each run

Flask keeps `db.session` and `g` in an application context. A context that is open when the worker starts would be
shared by all its threads, so each run gets its own instead.

Always true: without Django, this costs one dictionary lookup. Connections inside a transaction are not touched.

Elsewhere: a transaction or an autocommit mode that a run leaves behind (autocommit.py).
"""

import select
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from supervisor.model.hooks import Hook
from supervisor.runtime.causes import with_causes
from supervisor.runtime.log import LogThrottle, get_logger

#: How long connections stay open after the last run, so that a busy worker does not reconnect for each job.
IDLE_S: Final = 1.0

log = get_logger("worker")
_log_throttle = LogThrottle(60.0)
# In a fork: freeing these could make drivers close the worker's connections.
_inherited_connections: Final[list[object]] = []


def flask_middleware() -> tuple[Hook, ...]:
    """Return a middleware that gives each run its own application context, or () if the caller is not in one."""
    flask = sys.modules.get("flask")
    if flask is None or not flask.has_app_context():
        return ()
    app = flask.current_app._get_current_object()
    shared_globals = vars(flask.g._get_current_object())

    def in_own_context(_: object) -> Iterator[None]:
        with app.app_context() as context:
            vars(context.g).update(shared_globals)  # values from start hooks are shared by all jobs
            yield

    return (Hook(in_own_context, given=1),)


class AsyncConnections:
    """The connections that `async def` handlers use through Django."""

    def __init__(self) -> None:
        self.maybe_broken = False
        self._release_at: float | None = None
        self._is_check_queued = False

    def note_error(self, error: BaseException) -> None:
        """Note that a handler has raised *error*: after a database error, connections may be broken."""
        self.maybe_broken = self.maybe_broken or any(
            type(cause).__module__.startswith("django.db") for cause in with_causes(error, members=True)
        )

    def check(self) -> None:
        """Have their thread close the broken connections before it runs the caller's first query.

        The thread runs its calls in order, so the caller need not wait, perhaps behind another job's slow query.
        """
        if self._is_check_queued:
            return
        from asgiref.sync import SyncToAsync  # comes with Django

        executor = SyncToAsync.single_thread_executor
        if getattr(executor, "_threads", True):  # a thread that has not started has no connections
            self._is_check_queued = True
            executor.submit(self._close_broken)

    def _close_broken(self) -> None:
        self._is_check_queued = False
        after_error, self.maybe_broken = self.maybe_broken, False
        _for_each_open(partial(_close_if_broken, after_error))

    def tick(self, running: int) -> None:
        """Release the connections once the worker has been idle for a while. *running* is the number of
        running jobs.
        """
        if running:
            self._release_at = None
        elif self._release_at is None:
            self._release_at = time.monotonic() + IDLE_S
        elif time.monotonic() >= self._release_at:
            self._release_at = float("inf")
            if django_connections() is not None:
                from asgiref.sync import SyncToAsync

                SyncToAsync.single_thread_executor.submit(release_connections)


def close_stale_connections() -> None:
    """Close this thread's Django connections that are broken or too old; the next query opens new ones."""
    if "django.db" in sys.modules:
        _for_each_open(_close_if_stale)


def _close_if_stale(wrapper: Any) -> None:
    wrapper.queries_log.clear()  # with DEBUG, Django keeps the queries of a request
    if _may_be_closed(wrapper.connection) and not wrapper.is_usable():
        wrapper.close()
    elif wrapper.errors_occurred or wrapper.settings_dict.get("CONN_MAX_AGE"):
        wrapper.close_if_unusable_or_obsolete()


def _close_if_broken(after_error: bool, wrapper: Any) -> None:
    """A working connection stays open at any age, because other jobs may have cursors or locks on it."""
    wrapper.queries_log.clear()
    if after_error and wrapper.autocommit != wrapper.settings_dict["AUTOCOMMIT"]:
        wrapper.close()  # a failed job has left its transaction open
    elif after_error or wrapper.errors_occurred or _may_be_closed(wrapper.connection):
        wrapper.errors_occurred = False
        if not wrapper.is_usable():
            wrapper.close()
    elif wrapper.settings_dict.get("CONN_MAX_AGE") != 0:
        wrapper.health_check_done = False  # with CONN_HEALTH_CHECKS, the next query tests the connection first


def release_pooled_connections(wrappers: list[Any] | None = None) -> None:
    """Return this thread's pooled connections to Django's pool, where other threads may be waiting for them.

    A caller that has the `open_connections` already can pass them as *wrappers*.
    """
    if "django.db" in sys.modules:
        _for_each_open(lambda wrapper: wrapper.close() if _is_pooled(wrapper) else None, wrappers)


def release_connections() -> None:
    """Release this thread's connections as at the end of a request. CONN_MAX_AGE decides which stay open."""
    _for_each_open(lambda wrapper: wrapper.close() if _is_pooled(wrapper) else wrapper.close_if_unusable_or_obsolete())


def close_all_connections() -> None:
    """Close this thread's connections. They open again when they are used."""
    _for_each_open(lambda wrapper: wrapper.close())


def close_pools() -> None:
    """Close Django's connection pools, whose threads would not survive a fork."""
    connections = django_connections()
    for wrapper in () if connections is None else connections.all(initialized_only=True):
        if _is_pooled(wrapper):
            wrapper.close_pool()


def atomic_blocks() -> list[tuple[Any, Any]]:
    """The `atomic()` blocks that this thread is in, as (connection, block) pairs."""
    connections = django_connections()
    wrappers = () if connections is None else connections.all(initialized_only=True)
    return [(wrapper, block) for wrapper in wrappers for block in wrapper.atomic_blocks]


def forget_connections() -> None:
    """In a fork: make Django and SQLAlchemy reconnect. Processes that share a socket receive each other's replies."""
    if (connections := django_connections()) is not None:
        for database in connections.settings.values():
            database["OPTIONS"].pop("pool", None)  # the pool has the worker's connections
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


def _for_each_open(action: Callable[[Any], None], wrappers: list[Any] | None = None) -> None:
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


def _may_be_closed(connection: Any) -> bool:
    """Whether *connection* is closed or has unsolicited data to read, which usually announces a disconnect."""
    if getattr(connection, "closed", False):
        return True
    try:
        poll = select.poll()
        poll.register(connection.fileno(), select.POLLIN)
        return bool(poll.poll(0))
    except (AttributeError, OSError, ValueError):  # a database without a socket
        return False
