"""An alternative import path. Prefer `from supervisor import handler`."""

import sys

from supervisor.core.model.handler import BoundHandler, Handler, Job, handler, registry
from supervisor.core.patches.namesake import is_complete

__all__ = ["BoundHandler", "Handler", "Job", "handler", "registry"]

if not is_complete(sys.modules["supervisor"]):  # the program would get this module instead of the decorator
    raise ImportError(
        "supervisor/__init__.py is not that of pg-supervisor: the PyPI package 'supervisor' (supervisord) has "
        "overwritten or deleted it. Write `from pg_supervisor import ...` instead of `from supervisor import ...`, "
        "or install pg-supervisor again. Both programs run either way"
    )
