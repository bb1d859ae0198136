"""Does at a clean stop of a worker what Python does at its exit. A worker ends by os._exit, which skips that.

    flush the handlers of `logging` --> the functions of `atexit` --> close the handlers --> flush what was printed

A function that the import has registered in the fork server runs in each worker. That is right for libraries, which
flush their buffers there. A function of the application may instead remove what the import has made, while other
workers still use it. So it counts as a hazard of the fork, and each worker then makes its own import.

Always true: the finalizers of objects from before the fork, such as a TemporaryDirectory, are not called. A function
that takes too long is interrupted, and the next one still runs.
"""

import atexit
import contextlib
import logging
import signal
import sys
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from supervisor.runtime.log import get_logger
from supervisor.worker.starting.fork_hazards import Hazard, HazardRole, of_library

_EACH_FURTHER_S: Final = 0.2

log = get_logger("worker")


class _Registered(NamedTuple):
    function: Callable[..., Any]
    arguments: tuple[Any, ...]
    options: dict[str, Any]
    file: str
    line: int


class _TooLong(BaseException):
    """Interrupts a function."""


_of_import: Final[list[_Registered]] = []


@contextlib.contextmanager
def noting_registered() -> Iterator[None]:
    """Note the functions that are registered inside this block. Newer Pythons drop them in a fork."""
    register, unregister = atexit.register, atexit.unregister

    def registering(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        caller = sys._getframe(1)
        register(function, *arguments, **options)
        _of_import.append(_Registered(function, arguments, options, caller.f_code.co_filename, caller.f_lineno))
        return function

    def unregistering(function: Callable[..., Any], /) -> None:
        unregister(function)
        _of_import[:] = [one for one in _of_import if one.function != function]

    atexit.register, atexit.unregister = registering, unregistering
    try:
        yield
    finally:
        atexit.register, atexit.unregister = register, unregister
        flush_logging()  # otherwise each worker would write the records of the import


def hazards() -> list[Hazard]:
    """The functions that the application itself has registered."""
    return [
        Hazard("function for atexit", HazardRole.PART, ("atexit", number), f"{one.file}:{one.line}")
        for number, one in enumerate(_of_import)
        if not of_library(one.file)
    ]


def adopt() -> None:
    """Keep of all that this worker has inherited only the functions of the import."""
    atexit._clear()
    finalize: Any = weakref.finalize
    for inherited in list(finalize._registry):
        inherited.atexit = False
    finalize._registered_with_atexit = False
    for one in _of_import:
        atexit.register(one.function, *one.arguments, **one.options)


def flush_logging() -> None:
    """Let all handlers of `logging` write what they have buffered."""
    for reference in reversed(logging._handlerList):  # type: ignore[attr-defined]
        if (handler := reference()) is not None:
            _call(handler.flush)


def run(patience_s: float) -> None:
    """Call them all, in the main thread."""

    def interrupt(*_: object) -> None:
        log.error(
            "exit.interrupted",
            reason=f"the functions of atexit and the handlers of logging have taken more than {patience_s:.1f} s",
            did="interrupted the one that was running",
            remedy="give it a time limit, or raise SUPERVISOR_DRAIN_TIMEOUT_S",
        )
        raise _TooLong

    signal.signal(signal.SIGALRM, interrupt)
    with contextlib.suppress(_TooLong):  # it has come between two calls
        signal.setitimer(signal.ITIMER_REAL, patience_s, _EACH_FURTHER_S)
        try:
            flush_logging()
            for step in (atexit._run_exitfuncs, logging.shutdown, sys.stdout.flush):
                _call(step)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)


def _call(function: Callable[[], object]) -> None:
    try:
        function()
    except _TooLong:
        pass  # it has been logged
    except Exception as error:
        log.error("exit.failed", function=getattr(function, "__qualname__", None), reason=repr(error), exc_info=error)
