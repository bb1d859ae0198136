"""Lets SIGTERM end a `supervisor` command that is process 1 of a container, from the first moment.

The kernel ignores a signal to process 1 that has no signal handler. Without a handler, a container that is stopped
during Python's imports, or during a command that installs none, would run until the platform kills it. The service
later replaces this handler with its own, which drains (parent/service.py).

Always true: this changes only process 1, and only if it is the command `supervisor`. A program of yours that imports
this package keeps its signal handlers.
"""

import os
import signal
import sys


def obey_early() -> None:
    """Let SIGTERM end this process, if it is process 1 and the command `supervisor`."""
    is_supervisor = os.path.basename(sys.argv[0]) == "supervisor" or (
        sys.argv[0] == "-m" and ("supervisor" in sys.orig_argv or "pg_supervisor" in sys.orig_argv)
    )
    if os.getpid() == 1 and is_supervisor:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
