"""Lets this package share the name `supervisor` with [supervisord](../install.md#use-it-together-with-supervisord).

Changes: The file `pg_supervisor.pth` adds a finder to `sys.meta_path` that acts only on `import supervisor`. If
supervisord is installed too, the `supervisor` package contains the modules of both projects. `import pg_supervisor`
adds a finder for that alternative name.

For: Every Python process in the environment.

Why: Whichever package is installed last overwrites `supervisor/__init__.py`, and uninstalling either one deletes that
file.

Without it: The `.pth` file does nothing. If supervisord is installed too, import from `pg_supervisor`, which cannot be
turned off.

Always true: our public names are loaded when they are used, so a process that only adds jobs starts quickly. Beside
supervisord nothing is loaded before: its programs import none of our dependencies, and a broken one cannot stop them.
This module imports only the standard library.

Elsewhere: the second name, and the hook with the switch (pg_supervisor/); the names (public.py).
"""

import os
import sys
from importlib import import_module
from importlib.machinery import PathFinder, SourceFileLoader
from types import ModuleType

from supervisor.core.patches import Patch
from supervisor.core.runtime.pid1 import install_early_sigterm_handler
from supervisor.core.runtime.this_command import is_drain_command, is_supervisor_command, starts_workers

patch = Patch(__name__)

_PRODUCER_NAMES = {
    **dict.fromkeys(("enqueue", "enqueue_many", "Enqueued", "NewJob"), "supervisor.core.client.enqueueing"),
    **dict.fromkeys(("handler", "Handler", "Job"), "supervisor.handler"),
}
"""The names that load only their own module. Any other one loads all."""


class _HandlerDecorator:
    """After `lazy from supervisor import handler`, Python tries the module of that name before `__getattr__`."""

    def __get__(self, package: ModuleType | None, owner: type) -> object:
        return self if package is None else _producer_name(package, "handler")


class _LazyPackage(ModuleType):
    """The package until its public names are loaded."""

    handler = _HandlerDecorator()

    def __getattr__(self, name: str) -> object:
        if name.startswith("__") and name not in ("__all__", "__version__"):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        # `from supervisor import xmlrpc` asks here before it imports that module of supervisord.
        if PathFinder.find_spec(f"{self.__name__}.{name}", self.__path__):
            return import_module(f"{self.__name__}.{name}")
        if name in _PRODUCER_NAMES:
            return _producer_name(self, name)
        _load(self)
        return getattr(self, name)

    def __setattr__(self, name: str, value: object) -> None:
        # The import of the module `handler` must not hide the decorator.
        if not (name == "handler" and isinstance(value, ModuleType)):
            super().__setattr__(name, value)

    def __dir__(self) -> list[str]:
        _load(self)
        return dir(self)


def complete(package: ModuleType) -> None:
    """Give *package* our public names, and the modules of supervisord if it is on the path."""
    if is_complete(package):
        return
    install_early_sigterm_handler()  # before the slow imports
    directories = [os.path.abspath(os.path.join(entry, "supervisor")) for entry in sys.path]
    supervisord_dirs = [
        directory for directory in directories if os.path.isfile(os.path.join(directory, "supervisord.py"))
    ]
    package.__path__ = list(
        dict.fromkeys([os.path.dirname(os.path.dirname(os.path.dirname(__file__))), *supervisord_dirs[:1]])
    )
    package.__class__ = _LazyPackage
    if not supervisord_dirs:
        if not (is_supervisor_command() and (starts_workers() or is_drain_command())):
            # These have something to do first (tools/cli/entry.py).
            _import("supervisor.core.client")
        if "pytest" in sys.modules or "unittest" in sys.modules:  # a mock of `sys.modules` would drop a later import
            _load(package)
    elif package.__spec__ is not None:  # supervisord finds its data files through this loader; we do not
        package.__spec__.loader = SourceFileLoader(package.__name__, os.path.join(supervisord_dirs[0], "__init__.py"))


def is_complete(package: ModuleType) -> bool:
    """Whether *package* gives our public names."""
    return isinstance(package, _LazyPackage) or "__all__" in vars(package)


@patch.probe
def _both_names_are_ours() -> bool:
    same = import_module("pg_supervisor.errors") is import_module("supervisor.errors")
    return same and is_complete(import_module("supervisor"))


def _producer_name(package: ModuleType, name: str) -> object:
    return vars(package).setdefault(name, getattr(_import(_PRODUCER_NAMES[name]), name))


def _load(package: ModuleType) -> None:
    public = _import("supervisor.public")
    for name in (*public.__all__, "__all__"):
        vars(package).setdefault(name, getattr(public, name))  # a test may have put a mock there
    package.__class__ = ModuleType


def _import(module: str) -> ModuleType:
    try:
        import_module("supervisor.core.features.results.api")  # it gives the answers of enqueues their `.result`
        return import_module(module)
    except AttributeError as error:  # `from supervisor import Job` would report only that the name is missing
        raise ImportError(f"pg-supervisor cannot be imported: {error}") from error
