"""Lets `quit` at a breakpoint end `supervisor try`, as Ctrl-C does.

Changes: It replaces `bdb.BdbQuit` while the handler runs.

For: `supervisor try`.

Why: The debugger quits by an ordinary exception, which `except Exception` catches.

Without it: A handler that catches it goes on, and its job may be done.
"""

import bdb
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from supervisor.patches import Patch

patch = Patch(__name__)


@contextmanager
def quitting_by(error: type[BaseException]) -> Iterator[None]:
    """Let the debugger raise *error* in this block."""
    usual = bdb.BdbQuit
    vars(bdb)["BdbQuit"] = error if patch.on else usual
    try:
        yield
    finally:
        vars(bdb)["BdbQuit"] = usual


@patch.probe
def _raises_ours() -> bool:
    debugger = bdb.Bdb()
    debugger.reset()
    debugger.quitting = True
    try:
        with quitting_by(InterruptedError):
            debugger.dispatch_line(sys._getframe())
    except InterruptedError:
        return True
    return False
