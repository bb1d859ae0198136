"""Lets SIGTERM stop a `supervisor` command that runs as PID 1 of a container, even during startup.

The kernel ignores signals for which PID 1 has no handler. Without one, a container that is stopped during Python's
imports, or during a command that installs no handler, would run until the platform kills it. A supervisor later
replaces this handler with one that drains (service/parent/shutdown_signals.py).

Always true: this affects only the `supervisor` command. An application that imports this package keeps its signal
handlers.
"""

import os
import signal

from supervisor.core.runtime.this_command import is_supervisor_command


def install_early_sigterm_handler() -> None:
    """Let SIGTERM end this process, if it is process 1 and the command `supervisor`."""
    if os.getpid() == 1 and is_supervisor_command():
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))


def unblock_sigterm() -> None:
    """Receive SIGTERM from now on. The image blocks it, because Python has no handler while it starts or restarts."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
