"""Which of the project's databases has the job queue, if several have one.

    a task is enqueued    the database of the surrounding transaction; without one, as the next line
    anything else         what the routers say for this app's models; else the worker's database; else the default one
    job_atomic            the worker's database

If a task is enqueued in transactions of several databases, the caller's own `atomic()` comes before ATOMIC_REQUESTS,
and one of another database before that of the default one. Among equals it goes where it would go without a
transaction. If that is none of them, the task is refused.

Always true: `allow_migrate` says where `migrate` may install a queue. A task is not put into a queue that no service
has ever run while the usual one has been run: it would wait there for ever.

Elsewhere: installing and upgrading (db/schema/migrate.py); when that happens (migrations/, schema.py).
"""

from __future__ import annotations

import hashlib
import os
import re
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from django.apps import apps
from django.core.signals import request_started
from django.db import DEFAULT_DB_ALIAS, connections, router

from supervisor import adapters
from supervisor.adapters.django import drained_alias
from supervisor.db.queries import tasks as tasks_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob
from supervisor.runtime.id_ranges import check_database_name

LABEL: Final = "supervisor"
"""The label of this app."""
NAME_VARIABLE: Final = "SUPERVISOR_DATABASE_NAME"

_served: Final[set[tuple[str, str]]] = set()  # aliases, each with the name of its database
_following: Final[dict[tuple[object, ...], bool]] = {}  # by an alias and the classes of the routers
_thread: Final = threading.local()


def database_name(alias: str) -> str:
    """The name of the database *alias* in the queue, in metrics and in logs. It is the alias, if a name can be that."""
    try:
        return check_database_name(alias)
    except ValueError:
        return f"{re.sub(r'[^A-Za-z0-9_-]', '_', alias)[:54]}-{hashlib.sha256(alias.encode()).hexdigest()[:8]}"


def worker_database() -> str | None:
    """The alias of the database whose jobs this process runs, for your router. None in other processes.

    A service has one if it was started with `--database ALIAS`. In `drain` it is that of the drain's connection.
    """
    alias = drained_alias.get() or os.environ.get(NAME_VARIABLE)
    if not alias or alias in connections:
        return alias or None
    return next((one for one in connections if database_name(one) == alias), None)


def has_tenant_databases() -> bool:
    """Whether the project has several queues, and its router follows `worker_database`."""
    alias = next((one for one in connections if one != DEFAULT_DB_ALIAS and belongs(one)), None)
    if alias is None or not router.routers:
        return False
    if (key := (alias, *map(type, router.routers))) not in _following:
        with ThreadPoolExecutor(1) as elsewhere:  # a new thread has no tenant of a request
            _following[key] = elsewhere.submit(_follows, alias).result()
    return _following[key]


def _follows(alias: str) -> bool:
    """Whether the router names *alias* for a worker of that database, and not for one of the default database."""
    answers = []
    try:
        for one in (alias, DEFAULT_DB_ALIAS):
            drained_alias.set(one)
            answers.append(_routed())
    except Exception:  # this router demands a tenant, so the worker's database is not enough for it
        return False
    finally:
        connections.close_all()
    return answers[0] == alias != answers[1]


def queue_alias() -> str:
    """The alias of the database that has the queue, whatever transaction the caller is in."""
    return _routed() or worker_database() or DEFAULT_DB_ALIAS


def _routed() -> str | None:
    if apps.is_installed("supervisor.django"):
        model = apps.get_model(LABEL, "Job")
        for one in router.routers:  # `router.db_for_write` would not say whether any of them has an opinion
            if hasattr(one, "db_for_write") and (alias := one.db_for_write(model)):
                return str(alias)
    return None


def queue_connection() -> Any:
    """This thread's connection to the database that has the queue."""
    return connections[queue_alias()]


def belongs(alias: str) -> bool:
    """Whether the project's router lets a queue be in the database *alias*, and that is PostgreSQL."""
    return connections[alias].vendor == "postgresql" and bool(router.allow_migrate(alias, LABEL))


def is_one_of_several(alias: str) -> bool:
    """Whether the ids of jobs in *alias* have to name it."""
    if alias == DEFAULT_DB_ALIAS:
        return has_tenant_databases()  # other projects may keep these ids as numbers
    return any(other != alias and belongs(other) for other in connections)


def enqueue_alias() -> str:
    """The alias of the database to which a task is added now. Raises InvalidJob."""
    usual = queue_alias()
    depths = {one.alias: _depth(one) for one in connections.all(initialized_only=True) if one.in_atomic_block}
    if _routed() not in (None, DEFAULT_DB_ALIAS):
        # A bare atomic() or ATOMIC_REQUESTS does not hold the rows of a tenant either, and its task has to run there.
        own = {alias for alias, depth in depths.items() if depth == 2 and alias != DEFAULT_DB_ALIAS}
        depths = {alias: depth for alias, depth in depths.items() if alias in own or alias == usual}
    for rank in sorted({_rank(*one) for one in depths.items()} - {0}, reverse=True):
        around = [alias for alias, depth in depths.items() if _rank(alias, depth) == rank]
        if usual in around:
            return usual
        if len(found := [alias for alias in around if _takes_tasks(alias, usual)]) > 1:
            if depths.get(usual) and not any(map(_was_served, found)):  # the project may use only the usual queue
                return usual
            both = " and ".join(map(repr, found))
            raise InvalidJob("transaction", f"is open in {both}: let a router choose one for the app {LABEL!r}")
        if found:
            return found[0]
    return usual


def _rank(alias: str, depth: int) -> int:
    return depth + (depth == 2 and alias != DEFAULT_DB_ALIAS)


def note_request(signal: object, **_: Any) -> None:
    """Note whether this thread serves a request. A receiver of request_started and request_finished."""
    _thread.in_request = signal is request_started


def _depth(connection: Any) -> int:
    """2 in a transaction that the application has begun, 1 in that of ATOMIC_REQUESTS alone, 0 in that of a test."""
    blocks = sum(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    in_request = getattr(_thread, "in_request", not apps.is_installed("supervisor.django"))
    return min(2, blocks if in_request and connection.settings_dict["ATOMIC_REQUESTS"] else 2 * blocks)


def _takes_tasks(alias: str, usual: str) -> bool:
    if not belongs(alias) or (served := _was_served(alias)) is None:
        return False
    if served or not (belongs(usual) and _was_served(usual)):
        return True
    warnings.warn(
        f"a task that is enqueued in a transaction of {alias!r} goes to {usual!r}, and a rollback does not undo it: no "
        f"service has ever run the queue of {alias!r}. Start `manage.py supervisor run --database {alias}`, or let "
        f"allow_migrate keep the app {LABEL!r} out of it",
        RuntimeWarning,
        stacklevel=2,
    )
    return False


def has_queue(alias: str) -> bool:
    """Whether a queue is installed in the database *alias*."""
    return belongs(alias) and _was_served(alias) is not None


def _was_served(alias: str) -> bool | None:
    """Whether a service has ever run the queue in *alias*. None if there is no queue."""
    connection = connections[alias]
    if (key := (alias, connection.settings_dict["NAME"])) in _served:
        return True
    served: Any = adapters.of(connection).run(tasks_sql.was_served(queue_schema(None)))
    if served:
        _served.add(key)
    return served  # type: ignore[no-any-return]
