"""To which database a task is added. The first of these that has a queue which takes tasks:

    1. the innermost of the caller's own `atomic()` blocks and `on_commit` calls, but not of the default database
    2. the database that the router names
    3. a bare `atomic()`
    4. ATOMIC_REQUESTS, unless the usual database has it too
    5. the usual database (database.py)

If several databases could have the task and none of them is the inner one, it is refused.

Always true: a replica takes no task. Nor does a queue that no service has ever run, if the project seems to use only
the usual one: the task would wait there for ever. But if the usual one depends on the tenant or the worker, it gets no
task of another tenant. Without a router, a queue that Django's `migrate` has made does not show that it is wanted,
unless release 0.3.0 has had it. In other doubtful cases the task commits with its transaction, with a warning.

Elsewhere: the order of the blocks (patches/django_nesting.py).
"""

from __future__ import annotations

import threading
import warnings
from typing import Any, Final

from django.apps import apps
from django.core.signals import request_started
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from supervisor import adapters, compatibility
from supervisor.adapters.django import divert
from supervisor.db.queries import tasks as tasks_sql
from supervisor.db.statements import queue_schema
from supervisor.django.aliases import are_same
from supervisor.django.database import LABEL, belongs, has_tenant_databases, is_always, queue_alias, routed, was_served
from supervisor.errors import InvalidJob
from supervisor.patches.django_internals import is_of_test
from supervisor.patches.django_nesting import Nesting, committed_aliases, nesting_of

_thread: Final = threading.local()


def note_request(signal: object, **_: Any) -> None:
    """Note whether this thread serves a request. A receiver of request_started and request_finished."""
    _thread.in_request = signal is request_started


def enqueue_alias() -> str:
    """The alias of the database to which a task is added now. Raises InvalidJob."""
    usual = queue_alias()
    if len(connections.settings) == 1:
        return usual
    alias = _surrounding(usual)
    if alias != usual and not has_tenant_databases() and not was_served(alias):
        warnings.warn(
            f"a task enqueued in a transaction on {alias!r} waits in the queue of {alias!r}, where no supervisor "
            f"has ever run. Start `manage.py supervisor run --database {alias}`, or call "
            f"`drain(connections[{alias!r}])` in a test. To send such tasks to {usual!r}, let a router's allow_migrate "
            f"keep the app {LABEL!r} out of {alias!r}",
            RuntimeWarning,
            stacklevel=2,
        )
    return alias


def _surrounding(usual: str) -> str:
    hooks = committed_aliases()
    committed = next(iter(hooks), None)
    own, of_request = _open_transactions(committed)
    if alias := _innermost(own, hooks, usual):
        return alias
    if routed() is not None:  # the other transactions do not hold the rows of this tenant
        return usual
    if DEFAULT_DB_ALIAS in own and (alias := _one_of([DEFAULT_DB_ALIAS], usual)):
        return alias
    if committed is None and not connections.settings[usual]["ATOMIC_REQUESTS"]:
        return _one_of(of_request, usual) or usual
    return usual


def _innermost(own: list[str], hooks: list[str], usual: str) -> str | None:
    """Which database gets the task by the caller's *own* blocks and the calls of `on_commit`, if any does."""
    nestings = {alias: nesting_of(connections[alias]) for alias in own}
    for alias in hooks[:1]:
        nestings[alias] = max(Nesting(len(hooks), 0), nestings.get(alias) or Nesting(0, 0))
    around = [alias for alias in nestings if alias != DEFAULT_DB_ALIAS and (alias == usual or belongs(alias))]
    # `migrate` gives queues also to the other databases of a project that uses only one.
    if len(around) > 1 and usual in around and connections[usual].in_atomic_block and is_always(usual):
        around = [alias for alias in around if alias == usual or was_served(alias)]
    inner_first = sorted(around, key=lambda alias: nestings[alias] or Nesting(0, 0), reverse=True)
    takers = (alias for alias in inner_first if alias == usual or _takes_tasks(alias, usual, warn=alias in own))
    if (first := next(takers, None)) is None:
        return None
    if not all(nestings[alias] for alias in around) and (second := next(takers, None)):
        raise InvalidJob(
            "transaction",
            f"is open in {first!r} and {second!r}, and it is not known which is the inner one. Put 'supervisor.django' "
            "into INSTALLED_APPS and leave the patch django_nesting on, or enqueue in only one of them",
        )
    return first


def _open_transactions(committed: str | None) -> tuple[list[str], list[str]]:
    """The aliases in a transaction that the application has begun, and those only in that of ATOMIC_REQUESTS."""
    own, of_request = [], []
    in_request = getattr(_thread, "in_request", not apps.is_installed("supervisor.django"))
    for connection in connections.all(initialized_only=True):
        blocks = sum(not is_of_test(block) for block in connection.atomic_blocks)
        if blocks == 1 and in_request and connection.settings_dict["ATOMIC_REQUESTS"] and connection.alias != committed:
            of_request.append(connection.alias)
        elif blocks:
            own.append(connection.alias)
    return own, of_request


def _one_of(around: list[str], usual: str) -> str | None:
    """Which of the aliases *around* the task gets it, if any does. Their order means nothing."""
    if usual in around:
        return usual
    found = [alias for alias in around if _takes_tasks(alias, usual, warn=True)]
    if len(found) < 2:
        return next(iter(found), None)
    if connections[usual].in_atomic_block and not any(map(was_served, found)):  # the project may use only one queue
        return usual
    both = " and ".join(map(repr, found))
    raise InvalidJob("transaction", f"is open in {both}: let a router choose one for the app {LABEL!r}")


def _takes_tasks(alias: str, usual: str, *, warn: bool) -> bool:
    if not belongs(alias) or are_same(alias, usual) or (served := was_served(alias)) is None:
        return False
    if adapters.of(connections[alias]).run(tasks_sql.is_read_only()):
        return False
    if served or (alias != DEFAULT_DB_ALIAS and not is_always(usual)):  # the usual queue may be another tenant's
        return True
    if not ((belongs(usual) and was_served(usual)) or _has_apps_of_its_own(alias)):
        if router.routers or not _is_a_side_effect(alias) or _is_of_0_3(alias):
            return True
        divert(alias, usual)
    if warn:
        warnings.warn(
            f"a task enqueued in a transaction on {alias!r} goes to another database, and a rollback does not "
            f"undo it, because no supervisor has ever run on {alias!r}. Start `manage.py supervisor run --database "
            f"{alias}`, or let allow_migrate keep the app {LABEL!r} out of it",
            RuntimeWarning,
            stacklevel=2,
        )
    return False


def _is_a_side_effect(alias: str) -> bool:
    """Whether the queue in *alias* is only there because Django has migrated every app in that database."""
    if not apps.is_installed("supervisor.django"):
        return False
    if MigrationLoader.migrations_module(LABEL)[0] is None:  # as in tests without migrations
        return True
    return any(app == LABEL for app, _ in MigrationRecorder(connections[alias]).applied_migrations())


def _is_of_0_3(alias: str) -> bool:
    """Whether the project is known to expect that release, which lets the task wait in *alias*."""
    if (release := compatibility.chosen()) is not None:
        return release.removesuffix(compatibility.VIA_0_4) == "0.3"
    return bool(adapters.of(connections[alias]).run(tasks_sql.may_be_of_0_3(queue_schema(None))))


def _has_apps_of_its_own(alias: str) -> bool:
    """Whether the routers divide the project by apps, not by tenants, and *alias* has some of them."""
    if not router.routers or has_tenant_databases():
        return False
    return any(router.db_for_write(model) == alias for model in apps.get_models())
