"""Starts workers without the imports of the command line.

Changes: It hides `__main__` during a start. Whatever the switch says, it takes workers off the private list of children
in `multiprocessing`, and reads the pid of the fork server there.

For: The parent process, which runs no handler.

Why: `multiprocessing` imports the main module in each child, and takes the exit codes of its children at each start.

Without it: Each worker starts more slowly, and needs more memory.
"""

import multiprocessing.process
import sys
import types
from multiprocessing import forkserver

from supervisor.patches import Patch

patch = Patch(__name__)


def start(process: multiprocessing.process.BaseProcess) -> None:
    """Start *process*. Its exit code is left to the caller."""
    main = sys.modules["__main__"]
    if patch.on:
        sys.modules["__main__"] = types.ModuleType("__main__")
    try:
        process.start()
    finally:
        sys.modules["__main__"] = main
    multiprocessing.process._children.discard(process)  # type: ignore[attr-defined]


def fork_server_pid() -> int | None:
    """The pid of this process's fork server, if it has one."""
    return getattr(forkserver._forkserver, "_forkserver_pid", None)


@patch.probe
def _has_not_run_the_main_module() -> bool:
    return sys.modules["__main__"].__name__ != "__mp_main__"
