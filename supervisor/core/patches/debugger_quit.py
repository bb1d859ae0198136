"""Makes `quit` at a breakpoint stop `supervisor try`, as Ctrl-C does.

Changes: Replaces `bdb.BdbQuit` and wraps `pdb.Pdb.interaction` while the handler runs.

For: `supervisor try`.

Why: The debugger quits by raising `BdbQuit` or `SystemExit`, which the handler may catch.

Without it: A handler that catches the exception keeps running, and its job may succeed.
"""

import bdb
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from supervisor.core.patches import Patch

patch = Patch(__name__)


@contextmanager
def raising_on_quit(error: type[BaseException]) -> Iterator[None]:
    """Let the debugger raise *error* in this block."""
    if not patch.on:
        yield
        return
    import pdb  # noqa: T100 - only this command needs it

    original_error, original_interaction = bdb.BdbQuit, pdb.Pdb.interaction

    def interaction(debugger: pdb.Pdb, *args: Any) -> None:
        try:
            original_interaction(debugger, *args)
        except SystemExit:  # `quit` at `breakpoint()`
            raise error from None

    vars(bdb)["BdbQuit"], pdb.Pdb.interaction = error, interaction  # type: ignore[assignment]
    try:
        yield
    finally:
        vars(bdb)["BdbQuit"], pdb.Pdb.interaction = original_error, original_interaction  # type: ignore[method-assign]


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
