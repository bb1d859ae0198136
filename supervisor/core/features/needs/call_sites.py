"""Tracks which step functions a run executed, to learn where a job calls its dependency and whether that is available.

A *site* is a location in a handler, identified by a step's function and name. Words that contain a digit are removed
from the name, so "charge:17" and "charge:18" are one site if they call the same function.

Always true: a replayed step is not tracked. Any thread of the handler may report calls.

Elsewhere: the circuit breaker that uses this information (worker.py).
"""

import re
import time
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, Final

from supervisor.core.features.needs.model import indicates_outage
from supervisor.core.model.outcome import Unavailable
from supervisor.core.runtime.causes import leaf_errors

BETWEEN_STEPS: Final = ""
"""The site of all code outside steps."""

_WORD_WITH_DIGIT: Final = re.compile(r"\b\w*\d[\w-]*")
_MAX_NAME_CHARS: Final = 200

_StepCall = tuple[str, str]
"""The names of a step and its function. The site is derived lazily, because most runs never need it."""


class StepCalls:
    """The calls of step functions in one run."""

    __slots__ = ("_failed", "_last_call", "_succeeded", "any_ended", "replayed")

    def __init__(self) -> None:
        self.replayed = False
        """Whether the run found recorded steps, in which case an earlier run may have made the calls."""
        self.any_ended = False
        self._succeeded: dict[_StepCall, float] = {}
        self._failed: dict[_StepCall, tuple[bool, bool]] = {}
        self._last_call: tuple[_StepCall | None, float] = (None, 0.0)

    def ended(
        self, name: str, function: Callable[..., Any] | None, began: float, error: BaseException | None = None
    ) -> float:
        """Track a call that started at *began* (monotonic), with its error if it failed or was cancelled.

        Args:
            function: The step's function, even if its `find` was called instead. None for a transaction.

        Returns:
            How many seconds it took.
        """
        call = (name, _name_of(function))
        now = time.monotonic()
        self._last_call, self.any_ended = (call, now), True
        if self._failed:
            self._failed = {failure: rank for failure, rank in self._failed.items() if _site(failure) != _site(call)}
        if error is None:
            self._succeeded[call] = began
        else:
            self._failed[call] = _outage_rank(error)
        return now - began

    def pop_succeeded(self) -> Iterator[tuple[str, float]]:
        """Yield and remove the sites that succeeded, each with the start time of a successful call."""
        while self._succeeded:
            call, began = self._succeeded.popitem()
            yield _site(call), began

    def outage_site(self, deadline: float) -> str:
        """Return the site at which the run found its dependency unavailable.

        A step that ran past the run's *deadline* is that site. Otherwise it is the latest step whose error indicates an
        outage or, failing that, the latest unsuccessful step. The last step is not reliable, because the handler may
        have converted the error, and other steps may have been cancelled because of it.
        """
        last_call, ended_at = self._last_call
        failed = self._failed.copy()
        return _site(last_call if ended_at >= deadline else max(reversed(failed), key=failed.__getitem__, default=None))


def _outage_rank(error: BaseException) -> tuple[bool, bool]:
    """Return a sort key for how strongly *error* indicates an unavailable dependency."""
    is_outage = any(isinstance(leaf, Unavailable) for leaf in leaf_errors(error)) or indicates_outage(error)
    return is_outage, isinstance(error, Exception)


def _name_of(function: Callable[..., Any] | None) -> str:
    if type(function) is FunctionType:
        return function.__qualname__
    while isinstance(function, partial):
        function = function.func
    return "transaction" if function is None else getattr(function, "__qualname__", type(function).__qualname__)


@lru_cache(1024)
def _site(call: _StepCall | None) -> str:
    if call is None:
        return BETWEEN_STEPS
    name, function = call
    return f"{function[-_MAX_NAME_CHARS:]} {_WORD_WITH_DIGIT.sub('#', name)[:_MAX_NAME_CHARS]}"
