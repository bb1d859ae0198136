"""Lets frameworks declare handlers on demand, for kinds that had no handler when the worker started.

Always true: finders are called only for a kind without a handler, so they do not slow down other jobs.

Elsewhere: the finder of Django's tasks (django/discovery.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from supervisor.model.handler import Handler, registry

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
