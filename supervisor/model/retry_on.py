"""Implements `retry_on`, which chooses by exception class whether and when a job is retried.

    retry_on={TimeoutError: Backoff(5), ValueError: None}

An entry also applies to subclasses, and the most specific entry wins. The members of an exception group are looked up
separately. If one of them maps to None, the job is dead, even if the group also contains Retry or Unavailable.
Otherwise the longest delay wins.

Always true: the keys are exception classes that have no fixed outcome.

Elsewhere: errors with a fixed outcome, such as Retry (outcome.py); where the rules are applied (running/invoke.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import TypeAlias

from supervisor.model.backoff import Backoff, BackoffFunction, evaluate
from supervisor.model.outcome import Cancel, InDoubt, Outcome, Retry, Snooze, Unavailable
from supervisor.model.transitions import JobEvent
from supervisor.runtime.causes import leaves
from supervisor.runtime.formatting import with_article

RetryOn: TypeAlias = "Mapping[type[BaseException], Backoff | BackoffFunction | None]"

_DECIDE_THEMSELVES = (Retry, Snooze, Cancel, InDoubt, Unavailable)


def check_retry_on(given: object) -> RetryOn:
    """Validate *given* and return an immutable copy. Raises ValueError for an invalid entry."""
    if not isinstance(given, Mapping):
        raise ValueError(
            f"retry_on must map exception classes to waits, not be {with_article(type(given).__name__)}. For example, "
            "retry_on={ConnectionError: Backoff(), Exception: None} retries only connection errors"
        )
    for error, wait in given.items():
        if not (isinstance(error, type) and issubclass(error, BaseException)):
            raise ValueError(f"retry_on: {error!r} is not an exception class")
        if issubclass(error, _DECIDE_THEMSELVES):
            raise ValueError(f"retry_on: {error.__name__} already decides what happens to the job")
        if wait is not None and not isinstance(wait, Backoff) and (isinstance(wait, type) or not callable(wait)):
            raise ValueError(
                f"retry_on: {error.__name__} needs a Backoff, a function of the attempt, or None for no further attempt"
            )
    return MappingProxyType(dict(given))


def judged(outcome: Outcome, error: BaseException, rules: RetryOn, attempt: int) -> Outcome:
    """Apply *rules* to the *outcome* that *error* caused. Errors with a fixed outcome keep it."""
    if outcome.event not in (JobEvent.FAILED, JobEvent.UNAVAILABLE):
        return outcome
    waits = list(_waits(error, rules))
    if not waits:
        return outcome
    if None in waits:
        return replace(outcome, event=JobEvent.DEAD, delay=None, reason="no_retry", need=None)
    return replace(outcome, backoff=max(waits, key=lambda wait: _length(wait, attempt)))


def _waits(error: BaseException, rules: RetryOn) -> Iterator[Backoff | BackoffFunction | None]:
    """Yield the entry of *error*. For a group that has no entry as a group, yield those of its errors."""
    left = [error]
    while left:
        one = left.pop()
        found = next((kind for kind in type(one).__mro__ if kind in rules), None)
        if isinstance(one, BaseExceptionGroup) and (found is None or not issubclass(found, BaseExceptionGroup)):
            left += one.exceptions
        elif found is not None and not all(isinstance(leaf, _DECIDE_THEMSELVES) for leaf in leaves(one)):
            yield rules[found]


def _length(wait: Backoff | BackoffFunction | None, attempt: int) -> float:
    if isinstance(wait, Backoff):
        return wait.upper(attempt)
    return 0.0 if wait is None else evaluate(wait, attempt)[0] or 0.0
