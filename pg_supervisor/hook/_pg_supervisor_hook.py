"""Keeps `from supervisor import ...` working where supervisord has overwritten, deleted or hidden our `__init__.py`.

The wheel puts this file and pg_supervisor.pth into site-packages, so each Python of the environment imports it at its
start. It only adds a finder, which acts on the import of `supervisor`.

Always true: nothing is imported at the start that Python has not loaded yet. If supervisord is not on the path and our
`__init__.py` is there, Python imports the package as it would without this file.

Elsewhere: what is done to the package (supervisor/core/patches/namesake.py).
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


class _Finder:
    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name != "supervisor":
            return None
        from importlib import import_module
        from importlib.machinery import PathFinder, SourceFileLoader
        from importlib.util import spec_from_file_location

        class Loader(SourceFileLoader):
            def exec_module(self, module: object) -> None:
                import_module("pg_supervisor")  # it completes the module

        found = PathFinder.find_spec(name)
        if found is None:
            return None
        signs = ["supervisord.py"] if found.origin else ["supervisord.py", "public.py"]
        for place in found.submodule_search_locations or ():
            shared = any(os.path.isfile(os.path.join(place, sign)) for sign in signs)
            if shared and PathFinder.find_spec("pg_supervisor"):  # an editable installation may have lost its clone
                file = os.path.join(place, "__init__.py")
                return spec_from_file_location(name, file, loader=Loader(name, file))  # type: ignore[arg-type]  # the stub wants load_module
        return None


_off = "".join(one if one.isidentifier() else " " for one in os.environ.get("SUPERVISOR_PATCHES_OFF", "")).split()
if "namesake" not in _off and "all" not in _off:
    sys.meta_path.insert(0, _Finder())
