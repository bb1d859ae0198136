"""Runs `atexit` functions when a worker shuts down cleanly, as Python does on exit.

Changes: Wraps `atexit.register` and `unregister` while the handlers are imported, and uses private names in `atexit`,
`weakref.finalize` and `logging`. At shutdown, SIGALRM interrupts a function that takes too long.

For: Every worker.

Why: A forked process exits without running these functions, and Python has no public way to run or list them.

Without it: At shutdown, a worker calls only its stop hooks and `logging.shutdown`.

Always true: the finalizers of objects from before the fork, such as a TemporaryDirectory, are not called.
"""

import atexit
import contextlib
import logging
import signal
import sys
import weakref
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any, Final

from supervisor.core.patches import Patch
from supervisor.core.runtime.log import get_logger

_ALARM_INTERVAL_S: Final = 0.2

patch = Patch(__name__)
log = get_logger("worker")


class _ExitTimeout(BaseException):
    """Interrupts a function."""


_registered_at_import: Final[dict[partial[Any], str]] = {}


@contextlib.contextmanager
def recording_exit_functions() -> Iterator[None]:
    """Note the functions that are registered inside this block. Python drops them in a fork."""
    if patch.apply():
        patch.wrap(atexit, "register", _register)
        patch.wrap(atexit, "unregister", _unregister)
    try:
        yield
        if patch.on:
            patch.probe_now(_notes_a_function)
    finally:
        patch.unwrap()
        flush_logging()  # otherwise each worker would write the records of the import


def _register(register: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    function = register(*arguments, **options)
    caller = sys._getframe(2)
    _registered_at_import[partial(register, *arguments, **options)] = f"{caller.f_code.co_filename}:{caller.f_lineno}"
    return function


def _unregister(unregister: Callable[..., None], function: Callable[..., Any], /) -> None:
    unregister(function)
    for call in [call for call in _registered_at_import if call.args[0] == function]:
        del _registered_at_import[call]


def _notes_a_function() -> bool:
    count_before, noop = len(_registered_at_import), partial(int)
    atexit.register(noop)
    count_after = len(_registered_at_import)
    atexit.unregister(noop)
    return count_after > count_before


def registration_sites() -> list[str]:
    """The file and line of each call of `atexit.register` that was noted."""
    return list(_registered_at_import.values())


def keep_recorded_except(excluded_locations: Collection[str] = ()) -> None:
    """Keep of all that this worker has inherited only the functions of the import, except those of some places."""
    if not patch.on:
        return
    atexit._clear()
    finalize: Any = weakref.finalize
    for inherited in list(finalize._registry):
        inherited.atexit = False
    finalize._registered_with_atexit = False
    for register_again, location in _registered_at_import.items():
        if location not in excluded_locations:
            register_again()


def flush_logging() -> None:
    """Let all handlers of `logging` write what they have buffered."""
    for reference in reversed(logging._handlerList) if patch.on else ():  # type: ignore[attr-defined]
        if (handler := reference()) is not None:
            _call(handler.flush)


def run(timeout_s: float) -> None:
    """Call them all, in the main thread."""

    def interrupt(*_: object) -> None:
        log.error(
            "exit.interrupted",
            reason=f"the atexit functions and logging handlers took more than {timeout_s:.1f} s",
            did="interrupted the one that was running",
            remedy="give it a timeout, or raise SUPERVISOR_DRAIN_TIMEOUT_S",
        )
        raise _ExitTimeout

    if not patch.on:
        _call(logging.shutdown)
        return
    signal.signal(signal.SIGALRM, interrupt)
    with contextlib.suppress(_ExitTimeout):  # it has come between two calls
        signal.setitimer(signal.ITIMER_REAL, timeout_s, _ALARM_INTERVAL_S)
        try:
            flush_logging()
            for step in (atexit._run_exitfuncs, logging.shutdown, sys.stdout.flush):
                _call(step)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)


def _call(function: Callable[[], object]) -> None:
    try:
        function()
    except _ExitTimeout:
        pass  # it has been logged
    except Exception as error:
        log.error("exit.failed", function=getattr(function, "__qualname__", None), reason=repr(error), exc_info=error)
