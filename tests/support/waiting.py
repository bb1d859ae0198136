"""Wait for a fact, with a deadline, and say what was last seen when it does not come.

No test sleeps to let something happen: it waits until it has happened.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import cast

import pytest

DEADLINE_S = 20.0
"""The default: enough for a busy machine, and less than the default lease, whose expiry would hide many faults."""
_FIRST_PAUSE_S = 0.005
_LONGEST_PAUSE_S = 0.1


def wait_until[T](fact: Callable[[], T], deadline_s: float = DEADLINE_S, what: str = "", *, rest_s: float = 0.0) -> T:
    """Call *fact* until it is truthy and return its value; fail the test after *deadline_s*.

    Each pause is longer by *rest_s*, for a fact that is expensive to ask for.
    """
    began = time.monotonic()
    pause = _FIRST_PAUSE_S
    while not (seen := fact()):
        if rest_s:
            time.sleep(rest_s)
        if time.monotonic() - began > deadline_s:
            _fail(what or repr(fact), deadline_s, seen)
        time.sleep(pause)
        pause = min(pause * 1.5, _LONGEST_PAUSE_S)
    return seen


def wait_slowly[T](fact: Callable[[], T], deadline_s: float, what: str) -> T:
    """Wait for a lasting state on a health page or a page of metrics, and ask only about twice a second.

    Ten pages of metrics a second cost five times as much as the idle service that makes them.
    """
    return wait_until(fact, deadline_s, what, rest_s=0.4)


async def wait_until_async[T](
    fact: Callable[[], T | Awaitable[T]], deadline_s: float = DEADLINE_S, what: str = ""
) -> T:
    """Do as `wait_until` without holding up the loop; *fact* may be a coroutine function."""
    began = time.monotonic()
    pause = _FIRST_PAUSE_S
    while True:
        answer = fact()
        seen = cast("T", await answer if inspect.isawaitable(answer) else answer)
        if seen:
            return seen
        if time.monotonic() - began > deadline_s:
            _fail(what or repr(fact), deadline_s, seen)
        await asyncio.sleep(pause)
        pause = min(pause * 1.5, _LONGEST_PAUSE_S)


def _fail(what: str, deadline_s: float, seen: object) -> None:
    pytest.fail(f"not within {deadline_s:g} s: {what}; last seen: {seen!r}")
