"""Gives each run what Django and Flask give each request.

Django keeps a connection for each thread. It closes or checks them between two requests, and a worker has none. So the
worker does it:

    before a plain run       in its thread: broken connections and those older than CONN_MAX_AGE are closed
    after a plain run        in its thread: a connection of Django's pool goes back to the pool
    thread without work      after a second: its connections are given back, unless CONN_MAX_AGE keeps them
    async def handlers       they share one thread. It gives connections back when the worker has run nothing for a
                             second, and closes broken ones before the first run after a database error

Flask keeps `db.session` and `g` in an application context. One that is open when a worker starts would be shared by
all its threads, so each run gets its own instead.

Always true: without Django this costs one dictionary lookup. A connection inside a transaction is left alone.
"""

import select
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from supervisor.model.hooks import Hook
from supervisor.runtime.causes import with_causes
from supervisor.runtime.log import LogThrottle, get_logger

#: For how long connections stay open after the last run, so that busy workers need not open one for each job.
IDLE_S: Final = 1.0

log = get_logger("worker")
_repeats = LogThrottle(60.0)
_inherited: Final[list[object]] = []  # in a fork: if these were freed, drivers might end the sessions of the worker


def flask_middleware() -> tuple[Hook, ...]:
    """A middleware that gives each run an application context, if the caller is in one; otherwise none."""
    flask = sys.modules.get("flask")
    if flask is None or not flask.has_app_context():
        return ()
    app, shared = flask.current_app._get_current_object(), vars(flask.g._get_current_object())

    def in_own_context(_: object) -> Iterator[None]:
        with app.app_context() as context:
            vars(context.g).update(shared)  # what start hooks have put there is for all jobs
            yield

    return (Hook(in_own_context, given=1),)


class AsyncConnections:
    """The connections that `async def` handlers use through Django."""

    def __init__(self) -> None:
        self.maybe_broken = False
        self._idle_since: float | None = None

    def note_error(self, error: BaseException) -> None:
        """Note that a handler has raised *error*: after a database error, connections may be broken."""
        self.maybe_broken = self.maybe_broken or any(
            type(one).__module__.startswith("django.db") for one in with_causes(error, members=True)
        )

    async def close_broken(self) -> None:
        """Close the broken connections, in the thread that uses them."""
        self.maybe_broken = False
        from asgiref.sync import sync_to_async  # comes with Django

        await sync_to_async(close_stale_connections)()

    def tick(self, running: int) -> None:
        """Give the connections back if nothing has run for a while. Call this regularly, with the number of runs."""
        if running:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = time.monotonic() + IDLE_S
        elif time.monotonic() >= self._idle_since:
            self._idle_since = float("inf")
            if _connections() is not None:
                from asgiref.sync import SyncToAsync

                SyncToAsync.single_thread_executor.submit(give_back_connections)


def close_stale_connections() -> None:
    """Close this thread's Django connections that are broken or too old; the next query opens new ones."""

    def close(wrapper: Any) -> None:
        wrapper.queries_log.clear()  # with DEBUG, Django keeps the queries of a request
        if _may_be_closed(wrapper.connection) and not wrapper.is_usable():
            wrapper.close()
        elif wrapper.errors_occurred or wrapper.settings_dict.get("CONN_MAX_AGE"):
            wrapper.close_if_unusable_or_obsolete()

    _for_each_open(close)


def give_back_pooled_connections() -> None:
    """Give those of this thread's connections back that come from a pool of Django, where other threads want them."""
    _for_each_open(lambda wrapper: wrapper.close() if _pooled(wrapper) else None)


def give_back_connections() -> None:
    """Give this thread's connections back, as at the end of a request: CONN_MAX_AGE says which ones stay open."""
    _for_each_open(lambda wrapper: wrapper.close() if _pooled(wrapper) else wrapper.close_if_unusable_or_obsolete())


def close_all_connections() -> None:
    """Close this thread's connections. They open again when they are used."""
    _for_each_open(lambda wrapper: wrapper.close())


def close_pools() -> None:
    """Close Django's pools of connections, whose threads a fork would lack."""
    found = _connections()
    for wrapper in () if found is None else found.all(initialized_only=True):
        if _pooled(wrapper):
            wrapper.close_pool()


def atomic_blocks() -> list[tuple[Any, Any]]:
    """The `atomic()` blocks that this thread is in, each after its connection."""
    found = _connections()
    wrappers = () if found is None else found.all(initialized_only=True)
    return [(wrapper, block) for wrapper in wrappers for block in wrapper.atomic_blocks]


def forget_connections() -> None:
    """In a fork: make Django and SQLAlchemy connect anew. Two processes on one socket get each other's answers."""
    if (found := _connections()) is not None:
        for database in found.settings.values():
            database["OPTIONS"].pop("pool", None)  # the pool has the worker's connections
        for wrapper in found.all(initialized_only=True):
            if wrapper.vendor != "sqlite":  # it has no socket, and may be in memory
                _inherited.append(wrapper.connection)
                wrapper.connection = None
    if (sqlalchemy := sys.modules.get("sqlalchemy")) is not None:

        def replace(conn: object, record: Any, lent: Any) -> None:
            if "opened_in_fork" not in record.info and "sqlite" not in type(conn).__module__:
                _inherited.append(conn)
                record.dbapi_connection = lent.dbapi_connection = None
                raise sqlalchemy.exc.DisconnectionError("the connection belongs to the worker")

        sqlalchemy.event.listen(sqlalchemy.pool.Pool, "connect", lambda _, new: new.info.update(opened_in_fork=True))
        sqlalchemy.event.listen(sqlalchemy.pool.Pool, "checkout", replace)


def _connections() -> Any:
    """Django's connections. None if this process does not use Django."""
    django, conf = sys.modules.get("django.db"), sys.modules.get("django.conf")
    return None if django is None or conf is None or not conf.settings.configured else django.connections


def _for_each_open(do: Callable[[Any], None]) -> None:
    """Call *do* with each open connection of this thread that is not in a transaction."""
    found = _connections()
    if found is None:
        return
    try:
        wrappers = found.all(initialized_only=True)
    except Exception as error:  # the settings have no usable databases: a run that needs one gets this error
        _not_closed(error)
        return
    for wrapper in wrappers:
        if wrapper.connection is not None and not wrapper.in_atomic_block:
            try:
                do(wrapper)
            except Exception as error:  # a driver or a Django backend failed: the run will get its own error
                _not_closed(error)


def _pooled(wrapper: Any) -> bool:
    return getattr(wrapper, "pool", None) is not None


def _not_closed(error: Exception) -> None:
    _repeats.tell(log.warning, "connection.not_closed", reason=repr(error), framework="django")


def _may_be_closed(connection: Any) -> bool:
    """Whether *connection* is closed, or the server has sent data without a query: usually that it ends."""
    if getattr(connection, "closed", False):
        return True
    try:
        poll = select.poll()
        poll.register(connection.fileno(), select.POLLIN)
        return bool(poll.poll(0))
    except (AttributeError, OSError, ValueError):  # a database without a socket
        return False
