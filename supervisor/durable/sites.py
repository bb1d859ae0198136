"""Which steps have really run in one run. That tells whether what its job needs works, and where the job calls it.

A *site* is a place in a handler: a step's function and name. Words with a digit are left out of the name, so that
"charge:17" and "charge:18" are one site if they call the same function.

Always true: a step that returns a stored value is not noted. Any thread of the handler may note calls.

Elsewhere: what follows from them (worker/needs.py).
"""

import re
import time
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, Final

from supervisor.model.needs import says_away
from supervisor.model.outcome import Unavailable
from supervisor.runtime.causes import leaves

BETWEEN_STEPS: Final = ""
"""The site of all code that is in no step."""

_NUMBER: Final = re.compile(r"\b\w*\d[\w-]*")
_MOST_CHARS: Final = 200

_Called = tuple[str, str]
"""The names of a step and of its function. Most runs never need the site that follows from them."""


class StepCalls:
    """The calls of step functions in one run."""

    __slots__ = ("_failed", "_last", "_worked", "replayed")

    def __init__(self) -> None:
        self.replayed = False
        """Whether the run has found stored steps, so that an earlier run may have made its calls."""
        self._worked: dict[_Called, float] = {}
        self._failed: dict[_Called, tuple[bool, bool]] = {}
        self._last: tuple[_Called | None, float] = (None, 0.0)

    def ended(
        self, name: str, function: Callable[..., Any] | None, began: float, error: BaseException | None = None
    ) -> None:
        """Note a call that began at *began* (monotonic), and its error if it failed or was cancelled.

        Args:
            function: That of the step, also if its `find` was called. None for a transaction.
        """
        called = (name, _name_of(function))
        self._last = (called, time.monotonic())
        if self._failed:
            self._failed = {one: why for one, why in self._failed.items() if _site(one) != _site(called)}
        if error is None:
            self._worked[called] = began
        else:
            self._failed[called] = _telling(error)

    def take_worked(self) -> Iterator[tuple[str, float]]:
        """Yield and forget the sites that have worked, each with the start of such a call."""
        while self._worked:
            called, began = self._worked.popitem()
            yield _site(called), began

    def lacked_at(self, deadline: float) -> str:
        """The site at which the run has lacked its need. A step that ran beyond the run's *deadline* has done so.

        The handler may have turned a step's error into another one, and other steps may have been cancelled for it. So
        this is the latest step whose error says so; if there is none, the latest step that did not succeed.
        """
        last, ended = self._last
        failed = self._failed.copy()
        return _site(last if ended >= deadline else max(reversed(failed), key=failed.__getitem__, default=None))


def _telling(error: BaseException) -> tuple[bool, bool]:
    """How surely *error* comes from a provider that is away, as a key to sort by."""
    away = any(isinstance(one, Unavailable) for one in leaves(error)) or says_away(error)
    return away, isinstance(error, Exception)


def _name_of(function: Callable[..., Any] | None) -> str:
    while isinstance(function, partial):
        function = function.func
    return "transaction" if function is None else getattr(function, "__qualname__", type(function).__qualname__)


@lru_cache(1024)
def _site(called: _Called | None) -> str:
    if called is None:
        return BETWEEN_STEPS
    name, function = called
    return f"{function[-_MOST_CHARS:]} {_NUMBER.sub('#', name)[:_MOST_CHARS]}"
