"""For test code that also runs inside an earlier release, which has no folders `core/` and `service/`."""

from importlib import import_module
from importlib.util import find_spec


def private_module(name):
    return import_module(f"supervisor.{name if find_spec('supervisor.core') else name.partition('.')[2]}")
