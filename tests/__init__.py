"""The tests: each shows one promise on real servers and real processes.

Some test code also runs inside an earlier release. There, today's private module names lead to the old modules.
"""

import os
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder

_MOVED = {"core": [], "service": [], "tools": [], "workflows": ["durable"]}


class _EarlierLayout:
    def find_spec(self, name, path=None, target=None):
        package, folder, *_ = *name.split("."), ""
        return ModuleSpec(name, self, is_package=True) if package == "supervisor" and folder in _MOVED else None

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        package, folder, *rest = module.__name__.split(".")
        if old := _MOVED[folder] + rest:
            sys.modules[module.__name__] = import_module(".".join([package, *old]))


_found = PathFinder.find_spec("supervisor")
if _found and _found.origin and os.path.isfile(os.path.join(os.path.dirname(_found.origin), "db", "__init__.py")):
    sys.meta_path.insert(0, _EarlierLayout())
