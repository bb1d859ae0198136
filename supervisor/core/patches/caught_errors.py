"""Lets a [dry run](commands.md#dry-runs) see the errors that a handler catches.

Changes: Uses `sys.monitoring`, and reads the stack to recognize imports.

For: The process that performs a dry run.

Why: When the kernel denies a C library access to a connection or a file, the resulting exception is the only evidence.

Without it: The access is still denied, but if the handler catches the error, the dry run reports that the job would
succeed.
"""

import inspect
import sys
from collections.abc import Callable
from traceback import walk_stack
from typing import Final

from supervisor.core.patches import Patch

_TOOL_ID: Final = 4  # an id of sys.monitoring that is not set aside for debuggers, coverage or profilers

patch = Patch(__name__)


def report_to(on_error: Callable[[BaseException], None]) -> None:
    """Call *on_error* with every error that is raised in this process from now on."""
    if not patch.apply():
        return
    monitoring = sys.monitoring
    monitoring.use_tool_id(_TOOL_ID, "pg-supervisor")
    monitoring.register_callback(_TOOL_ID, monitoring.events.RAISE, lambda _code, _at, error: on_error(error))
    monitoring.set_events(_TOOL_ID, monitoring.events.RAISE)
    patch.probe(lambda: monitoring.get_events(_TOOL_ID) == monitoring.events.RAISE)


def importing() -> bool:
    """Whether a module is being imported. Libraries then try what the machine can do, such as a socket for IPv6."""
    return "_find_and_load" in [frame.f_code.co_name for frame, _ in walk_stack(inspect.currentframe())]
