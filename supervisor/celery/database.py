"""On which connection a statement is sent. The first of these that there is:

    1. the one that this package has pinned: for a transaction of its own, or because a test or a rehearsal runs the job
    2. for a new task: the one of `commit_with`, or Django's inside of `atomic`, if it takes tasks (transactions.py)
    3. outside of workers and of async code: Django's, unless its transaction has failed or `commit_with` names another
    4. one of this process's own, which commits at once

Always true: the state of a running task never waits for a transaction of that task.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from supervisor.celery.send_errors import reported
from supervisor.celery.transactions import NamedConnection, adapter_of, has_failed
from supervisor.db.configured_database import database
from supervisor.db.connections.client_pool import ClientPool
from supervisor.db.connections.dashboard_pool import stirs
from supervisor.db.statements import queue_schema
from supervisor.errors import DatabaseUnavailable
from supervisor.runtime import this_worker

if TYPE_CHECKING:
    from supervisor.model.connections import UserConn

T = TypeVar("T")

_PAUSE_S: Final = 0.25
_URL: Final = "SUPERVISOR_DATABASE_URL"
_pools: Final[list[ClientPool]] = []

named: Final[ContextVar[NamedConnection | None]] = ContextVar("celery_named", default=None)
pinned: Final[ContextVar[Any]] = ContextVar("celery_pinned", default=None)
patience: Final[ContextVar[Callable[[], None] | None]] = ContextVar("celery_patience", default=None)
"""If it is set, `repeated` waits out an outage, until this function raises."""


class setting(Generic[T]):
    """Gives *variable* the *value* in a block. Each run has several, and a class costs less than a generator."""

    __slots__ = ("_before", "_value", "_variable")

    def __init__(self, variable: ContextVar[T], value: T) -> None:
        self._variable, self._value = variable, value

    def __enter__(self) -> None:
        self._before = self._variable.set(self._value)

    def __exit__(self, *_: object) -> None:
        self._variable.reset(self._before)


@contextmanager
def commit_with(conn: UserConn | None) -> Iterator[None]:
    """Enqueue the Celery tasks that are sent inside this block in the transaction of *conn*.

    You do not need this inside Django's `atomic`, where tasks join the transaction automatically.

    You must commit the transaction, even if it contains nothing but tasks. A task is committed immediately instead if
    the transaction has failed or is ending, for example in an `after_commit` listener. The same applies after
    SQLAlchemy has committed inside this block, until you change data again or call the session's `begin`. A commit on a
    plain driver connection is not detected, so a task that you send after it needs another commit.

    Args:
        conn: A SQLAlchemy Session or Connection, or any other sync connection that `enqueue` accepts. With an
            AsyncSession, send the tasks from a function that you pass to its `run_sync`. With None, tasks are
            committed immediately, even inside `atomic`, and so survive a rollback.
    """
    if conn is not None:
        adapter_of(conn)
    given = NamedConnection(conn)
    with given.watched(), setting(named, given):
        yield


def schema() -> str:
    """The schema of the queue."""
    return queue_schema(None) if this_worker.facts is None else this_worker.facts.schema


def of_caller() -> Any:
    """The connection with whose transaction a new task commits; None if the caller has none."""
    if pinned.get() is not None:
        return None
    if (given := named.get()) is not None:
        return given.conn if given.takes_tasks() else None
    django = None if _is_async() else _of_django(for_task=True)
    return django if django is not None and _is_atomic(django) and not has_failed(django) else None


@contextmanager
def connection(*, for_task: bool = False) -> Iterator[Any]:
    """The connection for a statement that is not for `of_caller`, by the rule above."""
    if (conn := pinned.get()) is not None:
        yield conn
    elif this_worker.facts is not None or (django := _of_django(for_task=for_task)) is None:
        url = this_worker.facts.database_url if this_worker.facts else _configured(os.environ.get(_URL))
        with _pool(url).connection() as conn:
            yield conn
    elif _is_async() or (_is_atomic(django) and (named.get() is not None or has_failed(django))):
        from supervisor.adapters.django import address

        # It is closed as Django's own are: an open one would keep a test's database from being dropped.
        with closing(_pool(address(django))) as pool, pool.connection() as conn:
            yield conn
    else:
        _connect(django)
        yield django


def _connect(django: Any) -> None:
    """Open Django's connection, or replace one that the server has closed. Outside of requests, nothing else does."""
    idle = django.connection is not None and django.autocommit
    if idle and (django.errors_occurred or stirs(django.connection)) and not django.is_usable():
        django.close()
    try:
        django.ensure_connection()
    except Exception as error:
        vars(error)["unsure"] = False  # as in DatabaseUnavailable: no statement was sent
        raise


@contextmanager
def for_caller() -> Iterator[None]:
    """In this block, errors outside of a transaction are also kombu's OperationalError."""
    with reported(in_transaction=False):  # even to find Django's connection may need the database
        inside = pinned.get() is not None or of_caller() is not None
    with reported(in_transaction=inside):
        yield


def repeated(work: Callable[[Any], T]) -> T:
    """Call *work* with a connection; in a worker, until the database answers. It must do no harm if it runs twice."""
    while True:
        try:
            with connection() as conn:
                return work(conn)
        except DatabaseUnavailable:
            if (raise_if_over := patience.get()) is None or pinned.get() is not None:
                raise
            raise_if_over()
            time.sleep(_PAUSE_S)


def together(work: Callable[[], T]) -> T:
    """Do the same as `repeated`, so that all states and tasks that *work* writes commit together."""

    def in_transaction(conn: Any) -> T:
        with adapter_of(conn).block(), setting(pinned, conn):
            return work()

    return repeated(in_transaction) if pinned.get() is None else work()


@cache
def _pool(url: str) -> ClientPool:
    pool = ClientPool(url, "pg-supervisor celery")
    atexit.register(pool.close)
    _pools.append(pool)
    return pool


def close_own_connections() -> None:
    """Close this package's idle connections, which would keep workers from being forked. They reopen on demand."""
    for pool in _pools:
        pool.close()


@cache
def _configured(_variable: str | None) -> str:
    """The address by the settings. It is read again if a test changes the variable."""
    from supervisor.settings import Settings

    embedded = ExitStack()
    atexit.register(embedded.close)
    return embedded.enter_context(database(Settings.load()))


def _is_atomic(django: Any) -> bool:
    return django.connection is not None and not django.autocommit


def _is_async() -> bool:
    """Whether Django would refuse a statement in this thread."""
    return asyncio._get_running_loop() is not None


def _of_django(*, for_task: bool) -> Any:
    """Django's connection to the queue's database, if it has one."""
    if (conf := sys.modules.get("django.conf")) is None or not conf.settings.configured:
        return None
    from django.apps import apps
    from django.db import DEFAULT_DB_ALIAS, connections

    from supervisor.django.database import queue_alias
    from supervisor.django.surrounding import enqueue_alias

    if not _has_queue(usual := queue_alias() if apps.models_ready else DEFAULT_DB_ALIAS):
        return None
    return connections[enqueue_alias() if for_task and apps.models_ready and not _is_async() else usual]


@cache
def _has_queue(alias: str) -> bool:
    from django.db import connections

    from supervisor.adapters.django import differs
    from supervisor.django.settings import names_database
    from supervisor.settings import Settings

    if connections[alias].vendor != "postgresql":
        return False
    if this_worker.facts is not None:
        url = this_worker.facts.database_url
    elif names_database() and (given := Settings.load().database_url) is not None:
        url = given.get_secret_value()
    else:
        return True
    difference = differs(connections[alias], url)
    if difference is not None and not difference.certain:  # such an answer must not be remembered
        raise DatabaseUnavailable(f"{_URL} and Django's DATABASES {difference.text}")
    return difference is None
