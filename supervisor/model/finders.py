"""Finds a handler that no module had declared when the worker started. Frameworks register how.

Always true: a finder is asked only for a kind without a handler, so other jobs pay nothing.

Elsewhere: the finder of Django's tasks (django/discovery.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from supervisor.model.handler import Handler, registry

finders: Final[set[Callable[[str], None]]] = set()
"""Each is called with a kind, and declares its handler if it can. None of them raises."""
advisers: Final[list[Callable[[], Iterable[tuple[str, str]]]]] = []
"""Each tells `supervisor check` what does not hold of a framework's settings: texts, each after its rule."""


def find(kind: str) -> Handler[...] | None:
    """The handler of *kind*, if a finder can declare it now."""
    for declare in finders:
        declare(kind)
    return registry().get(kind)
