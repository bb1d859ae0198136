"""Treats a thread's Django connections as Django does around a request, so `CONN_MAX_AGE` decides which stay open.

    begin      closes those that are obsolete or broken, also in Django's pool
    end        rolls back what the run has left open, and closes those that are obsolete
    hang_up    from another thread: ends the queries of a run that has timed out

Always true: a thread serves one run at a time, and `hang_up` never touches a connection that the next run gets.

Elsewhere: which threads serve a run (django_runs.py).
"""

import threading
from typing import Any, Final
from weakref import WeakSet

from django.db import connections
from django.db.backends.signals import connection_created

from supervisor.core.db.connections.service_connection import cancel_statement, shut_down_socket
from supervisor.service.worker.frameworks.connections import (
    Run,
    close_if_stale,
    for_each_open,
    may_be_closed,
    open_connections,
    warn_not_closed,
)
lazy from supervisor.core.adapters.step_writes import WRITE_COUNTS_QUERY

_ACTIVE: Final = 1  # libpq's PQTRANS_ACTIVE
_FAILED: Final = 3  # libpq's PQTRANS_INERROR
_IN_TRANSACTION: Final = (2, _FAILED)


class ThreadConnections:
    """The connections that one thread has opened, by alias. Django needs many calls to list them."""

    def __init__(self) -> None:
        self.wrappers = {wrapper.alias: wrapper for wrapper in open_connections()}
        self.run: Run | None = None
        self.lock = threading.Lock()
        """Held while another thread interrupts them."""

    def open(self) -> list[Any]:
        """Those that are open. Any thread may ask."""
        return [wrapper for wrapper in list(self.wrappers.values()) if wrapper.connection is not None]

    def drivers(self) -> list[Any]:
        """Their connections of psycopg."""
        drivers = [wrapper.connection for wrapper in self.open() if wrapper.vendor == "postgresql"]
        return [driver for driver in drivers if driver is not None]


_local: Final = threading.local()
_threads: Final[WeakSet[ThreadConnections]] = WeakSet()
_threads_lock: Final = threading.Lock()
_pool_by_idle_connection: Final[dict[Any, Any]] = {}


def this_thread() -> ThreadConnections:
    """The connections of the calling thread."""
    try:
        thread: ThreadConnections = _local.connections
    except AttributeError:
        thread = _local.connections = ThreadConnections()
        with _threads_lock:
            _threads.add(thread)
    return thread


def _note_opened(connection: Any, **_: Any) -> None:
    if connection.alias not in connections.settings or connections[connection.alias] is not connection:
        return  # the application has made it, and closes it
    this_thread().wrappers[connection.alias] = connection
    if (pool := getattr(connection, "pool", None)) is not None:
        _pool_by_idle_connection.pop(connection.connection, None)
        if may_be_closed(connection.connection) and not connection.is_usable():  # it broke after the run had begun
            connection.close()
            pool.check()
            connection.connect()


connection_created.connect(_note_opened)


def begin(run: Run | None) -> None:
    """Let the calling thread serve *run*."""
    thread = this_thread()
    thread.run = run
    if _pool_by_idle_connection:
        _check_pools()
    for wrapper in thread.wrappers.values():
        wrapper.queries_log.clear()  # with DEBUG, Django keeps the queries of a request
    if thread.wrappers:
        for_each_open(close_if_stale, thread.open())


def _check_pools() -> None:
    """Have a pool replace its broken connections if one seems closed. That costs no round trip while all are well."""
    idle = _pool_by_idle_connection.copy()
    suspects = [connection for connection in idle if may_be_closed(connection)]
    for pool in {idle[connection] for connection in suspects if not idle[connection].closed}:
        pool.check()
    for connection in suspects:
        _pool_by_idle_connection.pop(connection, None)


def end(run: Run | None) -> bool:
    """Clean up what *run* has left in the calling thread. Return whether that was a transaction."""
    thread, has_rolled_back = this_thread(), False
    with thread.lock:
        thread.run = None
    for wrapper in thread.open() if thread.wrappers else ():
        try:
            has_rolled_back |= (is_open := _is_in_transaction(wrapper))
            _release(wrapper, is_in_transaction=is_open)
        except Exception as error:  # a driver or a Django backend failed, and the job has its outcome already
            warn_not_closed(error)
    return has_rolled_back


def in_transaction(thread: ThreadConnections) -> list[Any]:
    """The connections of *thread* that are in a transaction. Any thread may ask."""
    return [wrapper for wrapper in thread.open() if _is_in_transaction(wrapper)]


def refuse_open_transaction() -> None:
    """Roll back and raise RuntimeError if the calling thread has uncommitted work, or an open atomic block."""
    for wrapper in in_transaction(this_thread()):
        if wrapper.in_atomic_block or _status(wrapper.connection) == _FAILED or _has_written(wrapper):
            _release(wrapper, is_in_transaction=True)  # or a step's next attempt would write into it
            raise RuntimeError(
                f"the job has left Django's connection {wrapper.alias!r} in a transaction, which was rolled back. "
                "Use transaction.atomic() in a with statement, inside one synchronous function"
            )


def _has_written(wrapper: Any) -> bool:
    with wrapper.connection.cursor() as cursor:
        cursor.execute(WRITE_COUNTS_QUERY)
        return bool(cursor.fetchone()[0])


def _is_in_transaction(wrapper: Any) -> bool:
    can_begin = wrapper.vendor == "postgresql" and wrapper.settings_dict["AUTOCOMMIT"]
    return wrapper.in_atomic_block or (can_begin and _status(wrapper.connection) in _IN_TRANSACTION)


def _release(wrapper: Any, *, is_in_transaction: bool) -> None:
    driver, settings = wrapper.connection, wrapper.settings_dict
    is_postgresql = wrapper.vendor == "postgresql" and not driver.closed
    if is_in_transaction:
        for block in wrapper.atomic_blocks[::-1]:  # Django never reopens a connection that was closed inside a block
            block.__exit__(RuntimeError, RuntimeError("the job has ended"), None)
        wrapper.close()
    elif is_postgresql and driver.autocommit != wrapper.autocommit:
        wrapper.close()
    else:
        wrapper.close_if_unusable_or_obsolete()
    if wrapper.connection is None:
        if settings["OPTIONS"].get("pool") and is_postgresql and not driver.closed:
            _pool_by_idle_connection[driver] = wrapper.pool
    elif wrapper.autocommit != settings["AUTOCOMMIT"]:  # SQLite in memory is never closed
        wrapper.rollback()
        wrapper.set_autocommit(settings["AUTOCOMMIT"])


def hang_up(run: Run) -> None:
    """Cancel the queries of *run*, and close their connections, so that its calls get an error. This does not block."""
    _interrupt(run, closes=True)


def cancel_queries(run: Run) -> None:
    """Cancel the queries of *run*, but leave it its connections. This does not block."""
    _interrupt(run, closes=False)


def _interrupt(run: Run, *, closes: bool) -> None:
    def interrupt(thread: ThreadConnections) -> None:
        with thread.lock:
            for driver in thread.drivers() if thread.run is run else ():
                if _status(driver) == _ACTIVE:  # after a mere hang-up, the query would keep running, with its locks
                    cancel_statement(driver)
                if closes:
                    shut_down_socket(driver)

    for thread in all_threads():
        if thread.run is run and thread.open():
            try:
                threading.Thread(target=interrupt, args=(thread,), name="hang-up", daemon=True).start()
            except RuntimeError:  # the system allows no more threads
                interrupt(thread)


def _status(driver: Any) -> int | None:
    return None if driver.closed else int(driver.info.transaction_status)


def open_count() -> int:
    """How many connections to PostgreSQL the threads of this process hold."""
    return sum(len(thread.drivers()) for thread in all_threads())


def all_threads() -> list[ThreadConnections]:
    """The connections of each living thread that has served a run, or has connected."""
    with _threads_lock:
        return list(_threads)
