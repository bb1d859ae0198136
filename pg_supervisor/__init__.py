"""A second name of the package `supervisor`, which works whatever supervisord has done to the first.

`pg_supervisor.testing` is the same module object as `supervisor.testing`, and so is every other module. The command and
the programs that the service starts use this name.

The other modules of this folder are only for type checkers and editors: one for each public module.

Elsewhere: why the first name is not enough (supervisor/core/patches/namesake.py); what keeps it working (hook/).
"""

import os
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from supervisor.public import *
    from supervisor.public import __all__ as __all__
    from supervisor.public import handler as handler  # the decorator, not the module


class _Aliases:
    """Finds and loads `pg_supervisor.X` as `supervisor.X`."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("pg_supervisor.") or (real := find_spec(name.removeprefix("pg_"))) is None:
            return None
        loader: Any = self
        alias = ModuleSpec(name, loader, origin=real.origin)
        alias.has_location = real.has_location
        alias.submodule_search_locations = real.submodule_search_locations
        return alias

    def create_module(self, spec: ModuleSpec) -> None:
        """Python makes an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(module.__name__.removeprefix("pg_"))

    def get_code(self, name: str) -> CodeType | None:
        """What `python -m` runs."""
        real: Any = find_spec(name.removeprefix("pg_"))
        code: CodeType | None = real.loader.get_code(real.name)
        return code


def _package() -> ModuleType:
    """The package `supervisor`, with our modules and public names."""
    package = import_module("supervisor")
    places = list(getattr(package, "__path__", ()))

    def has(file: str) -> bool:
        return any(os.path.isfile(os.path.join(place, file)) for place in places)

    if not has("public.py"):
        if not has("supervisord.py"):
            found = places[0] if places else package.__file__
            raise ImportError(f"{found} hides the package 'supervisor' of pg-supervisor: rename it")
        package.__path__ = [os.path.join(os.path.dirname(os.path.dirname(__file__)), "supervisor"), *places]
    if "_complete" not in vars(package):  # our own __init__.py has not run
        import_module("supervisor.core.patches.namesake").complete(package)
    return package


sys.modules[__name__] = _package()
sys.meta_path.insert(0, _Aliases())
