"""Names in a stack that say which job the frames above them belong to.

If C code holds the interpreter, only faulthandler can write stacks, and it writes no more than files, lines and the
names of functions. So a worker calls each handler through a function that is named after the job's entry on the
scoreboard.

Always true: a job pays one look into a dict for this.
"""

from collections.abc import Callable
from types import FunctionType
from typing import Any, Final

_PREFIX: Final = "job_at_entry_"


class MarkedCopies(dict[int, Callable[..., Any]]):
    """Copies of one function by the index of an entry. Each is made when it is first used."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __missing__(self, entry: int) -> Callable[..., Any]:
        code = self._function.__code__.replace(co_name=f"{_PREFIX}{entry}")
        copy = self[entry] = FunctionType(code, self._function.__globals__)
        return copy


def entry_of(function: str) -> int | None:
    """The entry after which *function* is named; None if it is no mark."""
    number = function.removeprefix(_PREFIX)
    return int(number) if number != function and number.isdecimal() else None
