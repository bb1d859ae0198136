"""Deletes the names that Python does not have on macOS."""

import importlib
import os
import re
import runpy
from pathlib import Path

ONLY_LINUX = runpy.run_path(str(Path(__file__).parents[1] / "names.py"))["ONLY_LINUX"]

for _modules, _names in ONLY_LINUX.items():
    for _module in map(importlib.import_module, _modules.split()):
        for _name in list(filter(re.compile(_names).fullmatch, vars(_module))):
            delattr(_module, _name)
            if _name in getattr(_module, "__all__", ()):
                _module.__all__.remove(_name)
os.process_cpu_count = os.cpu_count
# It has looked for epoll when `socket` was imported.
importlib.reload(importlib.import_module("selectors"))
