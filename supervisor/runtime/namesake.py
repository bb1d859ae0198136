"""Lets this package share the name `supervisor` with supervisord, the PyPI package `supervisor`.

The two have only `__init__.py` in common. The one that is installed last overwrites it, and the one that is uninstalled
first deletes it. They may also lie in two places of the path, where the first hides the second. So nothing depends on
that file: `complete` turns whatever Python has imported as `supervisor` into a package with the modules of both.

    our __init__.py --------------------------------------> complete
    import pg_supervisor ---------------------------------> complete
    another __init__.py --the hook that the wheel installs--> import pg_supervisor

Always true: beside supervisord, our public names are loaded when the first one is used. So its programs import none of
our dependencies, and a broken one cannot stop them. This module imports only the standard library.

Elsewhere: the second name and the hook (pg_supervisor/); the names (public.py); the page for users (docs/install.md).
"""

import os
import sys
from importlib import import_module
from importlib.machinery import PathFinder, SourceFileLoader
from types import ModuleType

from supervisor.runtime.pid1 import obey_early


class _Unloaded(ModuleType):
    """The package until its public names are loaded."""

    def __getattr__(self, name: str) -> object:
        if name.startswith("__") and name not in ("__all__", "__version__"):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        # `from supervisor import xmlrpc` asks here before it imports that module of supervisord.
        if name != "handler" and PathFinder.find_spec(f"{self.__name__}.{name}", self.__path__):
            return import_module(f"{self.__name__}.{name}")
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
    obey_early()  # before the slow imports
    places = [os.path.abspath(os.path.join(entry, "supervisor")) for entry in sys.path]
    theirs = [place for place in places if os.path.isfile(os.path.join(place, "supervisord.py"))]
    package.__path__ = list(dict.fromkeys([os.path.dirname(os.path.dirname(__file__)), *theirs[:1]]))
    package.__class__ = _Unloaded
    if not theirs:
        _load(package)
    elif package.__spec__ is not None:  # supervisord finds its data files through this loader; we do not
        package.__spec__.loader = SourceFileLoader(package.__name__, os.path.join(theirs[0], "__init__.py"))


def is_complete(package: ModuleType) -> bool:
    """Whether *package* gives our public names."""
    return isinstance(package, _Unloaded) or "__all__" in vars(package)


def _load(package: ModuleType) -> None:
    try:
        public = import_module("supervisor.public")
    except AttributeError as error:  # `from supervisor import Job` would report only that the name is missing
        raise ImportError(f"pg-supervisor cannot be imported: {error}") from error
    vars(package).update({name: getattr(public, name) for name in (*public.__all__, "__all__")})
    package.__class__ = ModuleType
