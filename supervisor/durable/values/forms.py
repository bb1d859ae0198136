"""How the values of steps are written as JSON and read back: by the return annotation of their function."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from supervisor.model.return_values import Returned


def _anything() -> Any: ...


ANYTHING: Final = Returned(_anything)
"""The form of plain JSON."""


@lru_cache(1024)
def _cached_form(function: Callable[..., Any]) -> Returned:
    return Returned(function)


def form_of(function: Callable[..., Any]) -> Returned:
    """How the values of *function* are written. Raises Unstorable."""
    try:
        if "return" not in getattr(function, "__annotations__", {"return": None}):
            return ANYTHING
    except NameError:
        pass  # Python 3.14 evaluates all annotations here. `Returned` reads only the one that is needed
    try:
        return _cached_form(function)
    except TypeError:  # an object that cannot be hashed
        return Returned(function)
