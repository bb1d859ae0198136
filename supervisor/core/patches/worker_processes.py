"""Starts workers without importing the command-line interface.

Changes: Hides `__main__` while a worker starts. Even when the patch is off, removes workers from the private list of
child processes in `multiprocessing`, and reads the fork server's pid from that module.

For: The parent process, which runs no handlers.

Why: `multiprocessing` imports the main module in every child, and collects the exit codes of its children whenever it
starts another.

Without it: Each worker starts more slowly and uses more memory.
"""

import multiprocessing.process
import sys
import types
from multiprocessing import forkserver

from supervisor.core.patches import Patch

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
