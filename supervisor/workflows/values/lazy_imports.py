"""Completes the `lazy import` statements that a recorded exception depends on.

A replay does not run the step that first used the module. So the module may not be loaded until the `except` clause
names it, which is too late for the exception to have its class.

Always true: only modules that an import statement of this process has named are loaded. A recorded name alone never
causes an import, and our own lazy imports are completed only for the module that they name.
"""

import sys
import types
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module


def load(module: str, handler_module: str | None = None) -> None:
    """Complete lazy imports until *module* is loaded: those of its package, and then those in *handler_module*."""
    if module in sys.modules:
        return
    for complete in _pending(module, handler_module):
        # The name may be an attribute and not a module. A real error is raised again where the application uses it.
        with suppress(Exception):
            complete()
        if module in sys.modules:
            return


def _pending(module: str, handler_module: str | None) -> Iterator[Callable[[], object]]:
    tried: set[str] = set()
    yield from _pending_in_package(module, tried)
    if handler_module is None or _is_ours(handler_module):
        return
    # One of these may export the exception of another package.
    for value in list(getattr(sys.modules.get(handler_module), "__dict__", {}).values()):
        if type(value) is types.LazyImportType:
            yield value.resolve
            yield from _pending_in_package(module, tried)


def _pending_in_package(module: str, tried: set[str]) -> Iterator[Callable[[], object]]:
    """Yield the imports of the top-level package of *module*, its parents first. Each of them can add others."""
    package = module.partition(".")[0]
    while names := {name for name in {*sys.lazy_modules} - tried if name.partition(".")[0] == package}:
        nearest = min(names, key=lambda name: (not f"{module}.".startswith(f"{name}."), name))
        if _is_ours(module) and not f"{module}.".startswith(f"{nearest}."):
            return
        tried.add(nearest)
        yield partial(import_module, nearest)


def _is_ours(module: str) -> bool:
    return module.partition(".")[0] == "supervisor"
