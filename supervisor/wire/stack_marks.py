"""Names in a stack that say which job the frames above them belong to.

If C code holds the interpreter, only faulthandler can write stacks, and it writes no more than files, lines and the
names of functions. So a worker calls each handler through a function that is named after a number, the mark of
the call. The scoreboard says which job has which mark.

Always true: no two calls that run at once have the same mark. A mark is soon used again, so that few copies are in use
and stay in the processor's cache.
"""

from collections.abc import Callable
from types import FunctionType
from typing import Any, Final

_PREFIX: Final = "job_with_mark_"


class MarkedCopies(dict[int, Callable[..., Any]]):
    """Copies of one function by their marks. Each is made when it is first used."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __missing__(self, mark: int) -> Callable[..., Any]:
        code = self._function.__code__.replace(co_name=f"{_PREFIX}{mark}")
        copy = self[mark] = FunctionType(code, self._function.__globals__)
        return copy


def mark_of(function: str) -> int | None:
    """The mark after which *function* is named; None if it has none."""
    number = function.removeprefix(_PREFIX)
    return int(number) if number != function and number.isdecimal() else None
