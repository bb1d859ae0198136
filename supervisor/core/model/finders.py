"""Lets frameworks declare handlers on demand, for kinds that had no handler when the worker started.

Always true: finders are called only for a kind without a handler, so they do not slow down other jobs.

Elsewhere: the finder of Django's tasks (django/discovery.py).
"""

import os
import sys
from collections.abc import Callable, Iterable
from typing import Final

from supervisor.core.model.handler import Handler, registry
from supervisor.errors import UnknownKind

DJANGO_HANDLERS: Final = "supervisor.django.handlers"

finders: Final[set[Callable[[str], None]]] = set()
"""Each finder is called with a kind, and declares its handler if it can. A finder must not raise."""
settings_checks: Final[list[Callable[[list[str]], Iterable[tuple[str, str]]]]] = []
"""Each check returns (rule, message) pairs about a framework's settings, for `supervisor check`.

Its argument describes what the import has left open, if each worker must therefore import the handlers itself.
"""


def find_handler(kind: str) -> Handler[...] | None:
    """The handler of *kind*, if a finder can declare it now."""
    for declare in finders:
        declare(kind)
    return registry().get(kind)


def unknown_kind(kind: str, payload: str) -> UnknownKind:
    """The error for a job without a handler. A job that has the payload of a Django task gets the advice for tasks."""
    error = UnknownKind(kind)
    if payload.startswith('{"args": [') and '"celery": ' not in payload:
        if DJANGO_HANDLERS in sys.modules:
            error._advice = "If the task is newer than this worker, deploy the workers. If it was renamed or moved"
        elif "DJANGO_SETTINGS_MODULE" in os.environ and "celery" not in sys.modules:
            error._advice = (
                f"If no worker does, put {DJANGO_HANDLERS} first in SUPERVISOR_HANDLERS. If the task was renamed"
            )
    return error
