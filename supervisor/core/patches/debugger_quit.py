"""Makes `quit` at a breakpoint stop `supervisor try`, as Ctrl-C does.

Changes: Replaces `bdb.BdbQuit` while the handler runs.

For: `supervisor try`.

Why: The debugger quits by raising an ordinary exception, which `except Exception` catches.

Without it: A handler that catches the exception keeps running, and its job may succeed.
"""

import bdb
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from supervisor.core.patches import Patch

patch = Patch(__name__)


@contextmanager
def raising_on_quit(error: type[BaseException]) -> Iterator[None]:
    """Let the debugger raise *error* in this block."""
    original = bdb.BdbQuit
    vars(bdb)["BdbQuit"] = error if patch.on else original
    try:
        yield
    finally:
        vars(bdb)["BdbQuit"] = original


@patch.probe
def _raises_the_replacement() -> bool:
    debugger = bdb.Bdb()
    debugger.reset()
    debugger.quitting = True
    try:
        with raising_on_quit(InterruptedError):
            debugger.dispatch_line(sys._getframe())
    except InterruptedError:
        return True
    return False
