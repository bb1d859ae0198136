"""To which database a task is added. The first of these that has a queue which takes tasks:

    1. the caller's own `atomic()` of another database than the default one
    2. the database whose `on_commit` calls the caller
    3. a bare `atomic()`, unless the router names a tenant
    4. ATOMIC_REQUESTS, unless the usual database has it too, or the router names a tenant
    5. the usual database (database.py)

Among equals the usual database wins. If it is none of them, the task is refused.

Always true: a replica takes no task. Nor does a queue that no service has ever run, if the project seems to use only
the usual one: the task would wait there for ever.
"""

from __future__ import annotations

import sys
import threading
import warnings
from types import FrameType
from typing import Any, Final

from django.apps import apps
from django.core.signals import request_started
from django.db import DEFAULT_DB_ALIAS, connections, router

from supervisor import adapters
from supervisor.db.queries import tasks as tasks_sql
from supervisor.django.aliases import are_same
from supervisor.django.database import LABEL, belongs, has_tenant_databases, queue_alias, routed, was_served
from supervisor.errors import InvalidJob

_CALL_HOOKS: Final = frozenset({"run_and_clear_commit_hooks", "on_commit", "captureOnCommitCallbacks"})
_thread: Final = threading.local()


def note_request(signal: object, **_: Any) -> None:
    """Note whether this thread serves a request. A receiver of request_started and request_finished."""
    _thread.in_request = signal is request_started


def enqueue_alias() -> str:
    """The alias of the database to which a task is added now. Raises InvalidJob."""
    usual = queue_alias()
    if len(connections.settings) == 1:
        return usual
    committed = _committed()
    own, of_request = _open_transactions(committed)
    if alias := _one_of([one for one in own if one != DEFAULT_DB_ALIAS], usual):
        return alias
    of_tenant = None if committed == DEFAULT_DB_ALIAS else committed
    if of_tenant is not None and (of_tenant == usual or _takes_tasks(of_tenant, usual, warn=False)):
        return of_tenant
    if routed() not in (None, DEFAULT_DB_ALIAS):  # the other transactions do not hold the rows of this tenant
        return usual
    if DEFAULT_DB_ALIAS in own and (alias := _one_of([DEFAULT_DB_ALIAS], usual)):
        return alias
    if committed is None and not connections.settings[usual]["ATOMIC_REQUESTS"]:
        return _one_of(of_request, usual) or usual
    return usual


def _committed() -> str | None:
    """The alias of the database whose `on_commit` has called the caller, or None. Django itself keeps no note of it."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        if frame.f_code.co_name in _CALL_HOOKS and frame.f_globals.get("__name__", "").startswith("django."):
            names = frame.f_locals
            return str(names["self"].alias if "self" in names else names["using"])
        frame = frame.f_back
    return None


def _open_transactions(committed: str | None) -> tuple[list[str], list[str]]:
    """The aliases in a transaction that the application has begun, and those only in that of ATOMIC_REQUESTS."""
    own, of_request = [], []
    in_request = getattr(_thread, "in_request", not apps.is_installed("supervisor.django"))
    for one in connections.all(initialized_only=True):
        blocks = sum(not getattr(block, "_from_testcase", False) for block in one.atomic_blocks)
        if blocks == 1 and in_request and one.settings_dict["ATOMIC_REQUESTS"] and one.alias != committed:
            of_request.append(one.alias)
        elif blocks:
            own.append(one.alias)
    return own, of_request


def _one_of(around: list[str], usual: str) -> str | None:
    """Which of the aliases *around* the task gets it, if any does."""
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
    if served or not ((belongs(usual) and was_served(usual)) or _has_apps_of_its_own(alias)):
        return True
    if warn:
        warnings.warn(
            f"a task that is enqueued in a transaction of {alias!r} goes to {usual!r}, and a rollback does not undo "
            f"it: no service has ever run the queue of {alias!r}. Start `manage.py supervisor run --database {alias}`, "
            f"or let allow_migrate keep the app {LABEL!r} out of it",
            RuntimeWarning,
            stacklevel=2,
        )
    return False


def _has_apps_of_its_own(alias: str) -> bool:
    """Whether the routers divide the project by apps, not by tenants, and *alias* has some of them."""
    if not router.routers or has_tenant_databases():
        return False
    return any(router.db_for_write(model) == alias for model in apps.get_models())
