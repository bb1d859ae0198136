"""Ctrl-C and tracebacks for a handler that runs in the foreground.

Elsewhere: the command (try_job.py).
"""

import asyncio
import concurrent.futures
import importlib
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Final, Self

from supervisor.core.patches import debugger_quit
from supervisor.core.patches.stacks import in_debugger
from supervisor.core.runtime import exit_codes, log
from supervisor.core.runtime.formatting import escaped
from supervisor.core.runtime.secrets import mask
from supervisor.service.inline.foreground import DebuggerQuit, quits_debugger
from supervisor.service.worker.lifecycle.patch_probes import probe
from supervisor.service.worker.state.run import Run

_INTERNAL_PATH_PREFIXES: Final = (
    os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep,
    *(os.path.dirname(str(package.__file__)) + os.sep for package in (asyncio, concurrent.futures, importlib)),
    "<frozen importlib",
)
"""How the files begin whose frames lie between this command and the user's code."""


class CtrlC:
    """In this block, the first Ctrl-C stops the handler, which can clean up. The second one ends the process.

    Attributes:
        run: Returns the run of the handler, if one has begun.
    """

    def __init__(self) -> None:
        self.run: Callable[[], Run | None] = lambda: None
        self._pressed = self._ignored = False
        self._previous_handler: Any = None

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            self._previous_handler = signal.signal(signal.SIGINT, self._interrupt)
        return self

    def __exit__(self, *_: object) -> None:
        if self._previous_handler is not None:
            signal.signal(signal.SIGINT, self._previous_handler)

    def ignore(self) -> None:
        """Let nothing interrupt the rest of the block."""
        self._ignored = True

    def _interrupt(self, _: int, frame: FrameType | None) -> None:
        if self._ignored:
            return
        if in_debugger():
            raise KeyboardInterrupt  # at the debugger's prompt it only drops the line
        if self._pressed:
            os.write(2, b"supervisor: interrupted twice; the transaction of the job is rolled back\n")
            os._exit(exit_codes.INTERRUPTED)
        self._pressed = True
        run = self.run()
        if run is None or run.outcome is not None:
            raise KeyboardInterrupt
        if run.task is not None and not _in_task():
            os.write(2, b"supervisor: cancelling the handler; Ctrl-C again ends the process\n")
            run.task.get_loop().call_soon_threadsafe(run.stop, "cancel")
            return
        run.stop_reason = "cancel"  # so error hooks do not report it
        raise KeyboardInterrupt


@contextmanager
def treat_quit_as_interrupt(current_run: Callable[[], Run | None]) -> Iterator[None]:
    """In this block, `quit` at a breakpoint is like Ctrl-C. The block raises it even if the handler has caught it."""
    quits: list[DebuggerQuit] = []

    class _RecordedQuit(DebuggerQuit):
        def __init__(self) -> None:
            quits.append(self)
            if (run := current_run()) is not None:
                run.stop_reason = "cancel"

    probe(debugger_quit.patch)
    with debugger_quit.raising_on_quit(_RecordedQuit):
        yield
    if quits:
        raise quits[0]


def _in_task() -> bool:
    """Whether this thread runs a task now, which cannot be cancelled before its next `await`."""
    try:
        return asyncio.current_task() is not None
    except RuntimeError:
        return False


def print_traceback(error: BaseException | None, *, debug: bool = False) -> None:
    """Print *error* with the frames of the user's code, if it has any. With *debug*, open the debugger there."""
    if error is None or quits_debugger(error):
        return
    trace = traceback.TracebackException.from_exception(error)
    if not _remove_internal_frames(trace) and not isinstance(error, SyntaxError):
        return
    sys.stdout.flush()
    log.flush()
    sys.stderr.writelines(f"{escaped(line)}\n" for line in mask("".join(trace.format())).splitlines())
    if debug:
        import pdb  # noqa: T100 - the user has asked for it

        pdb.post_mortem(_first_member(error).__traceback__)


def _first_member(error: BaseException) -> BaseException:
    """*error*, or the first error in it if it is a group, such as that of a TaskGroup."""
    while isinstance(error, BaseExceptionGroup) and error.exceptions[0].__traceback__ is not None:
        error = error.exceptions[0]
    return error


def _remove_internal_frames(trace: traceback.TracebackException) -> bool:
    """Remove the frames of the machinery, also from causes and members. Returns whether any frame is left."""
    trace.stack[:] = [frame for frame in trace.stack if not frame.filename.startswith(_INTERNAL_PATH_PREFIXES)]
    nested_have_frames = [
        _remove_internal_frames(cause)
        for cause in (trace.__cause__, trace.__context__, *(trace.exceptions or ()))
        if cause
    ]
    return bool(trace.stack) or any(nested_have_frames)
