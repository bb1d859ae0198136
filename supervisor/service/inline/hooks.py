"""Hooks in the tests of applications: a run calls those that concern its handler, around that run alone.

    with provide(http, FakeClient()):      # instead of what the start hook makes
        run(fetch, url="https://example.org")

Always true: start hooks that the handler, the middleware and the error hooks do not use are not called. So a test does
not load a model that it does not need.

Elsewhere: running hooks (service/worker/hooks/running_hooks.py).
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from supervisor.core.model.handler import Handler
from supervisor.core.model.hooks import Hook, Hooks, StartHook, hooks

start_value_overrides: Final[dict[StartHook[Any], Any]] = {}
"""The values that tests have given instead of those of start hooks."""


@contextmanager
def provide[T](hook: StartHook[T], value: T) -> Iterator[T]:
    """Replace the value of a start hook for the duration of a `with` block. The hook itself is not called.

    For example, to give a handler a fake HTTP client:

        with provide(http, FakeClient()):
            run(fetch, url="https://example.org")
    """
    previous = start_value_overrides.copy()
    start_value_overrides[hook] = value
    try:
        yield value
    finally:
        start_value_overrides.clear()
        start_value_overrides.update(previous)


def hooks_needed_for(handler: Handler[...]) -> Hooks:
    """Return the hooks that a run of *handler* needs."""
    # `life` has the start and stop hooks, and `around` the middleware. A hook `takes` the values of start hooks.
    all_hooks = hooks()
    wanted = _with_dependencies(
        [
            *handler.signature.provided.values(),
            *_start_hooks_used_by(all_hooks.around),
            *_start_hooks_used_by(all_hooks.errors),
        ]
    )
    lifecycle_hooks = [
        hook
        for hook in all_hooks.life
        if hook in wanted or (not isinstance(hook, StartHook) and hook.takes and wanted >= {*hook.takes.values()})
    ]
    return Hooks(lifecycle_hooks, all_hooks.around, all_hooks.errors)


def _start_hooks_used_by(consumers: Iterable[Hook]) -> list[StartHook[Any]]:
    return [start for hook in consumers for start in hook.takes.values()]


def _with_dependencies(starts: Iterable[StartHook[Any]]) -> set[Hook]:
    """Return *starts* and the start hooks that they take values from."""
    needed: set[Hook] = set()
    stack = list(starts)
    while stack:
        hook = stack.pop()
        if hook not in needed and hook not in start_value_overrides:
            needed.add(hook)
            stack += hook.takes.values()
    return needed
