"""Hooks in the tests of applications: a run calls those that concern its handler, around that run alone.

    with provide(http, FakeClient()):      # instead of what the start hook makes
        run(fetch, url="https://example.org")

Always true: start hooks that the handler, the middleware and the error hooks do not use are not called. So a test does
not load a model that it does not need.

Elsewhere: running hooks (worker/hooks.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, TypeVar

from supervisor.model.hooks import Hook, Hooks, StartHook, hooks

if TYPE_CHECKING:
    from supervisor.model.handler import Handler

T = TypeVar("T")

provided: Final[dict[StartHook[Any], Any]] = {}
"""The values that tests have given instead of those of start hooks."""


@contextmanager
def provide(hook: StartHook[T], value: T) -> Iterator[T]:
    """Replace the value of a start hook for the duration of a `with` block. The hook itself is not called.

    For example, to give a handler a fake HTTP client:

        with provide(http, FakeClient()):
            run(fetch, url="https://example.org")
    """
    before = provided.copy()
    provided[hook] = value
    try:
        yield value
    finally:
        provided.clear()
        provided.update(before)


def concerning(handler: Handler[...]) -> Hooks:
    """Return the hooks that a run of *handler* needs."""
    every = hooks()
    wanted = _with_needed([*handler.signature.provided.values(), *_taken(every.around), *_taken(every.errors)])
    life = [
        hook
        for hook in every.life
        if hook in wanted or (not isinstance(hook, StartHook) and hook.takes and wanted >= {*hook.takes.values()})
    ]
    return Hooks(life, every.around, every.errors)


def _taken(those: Iterable[Hook]) -> list[StartHook[Any]]:
    return [start for hook in those for start in hook.takes.values()]


def _with_needed(starts: Iterable[StartHook[Any]]) -> set[Hook]:
    """Return *starts* and the start hooks that they take values from."""
    found: set[Hook] = set()
    left = list(starts)
    while left:
        hook = left.pop()
        if hook not in found and hook not in provided:
            found.add(hook)
            left += hook.takes.values()
    return found
