"""Waits of several seconds for what a process shows on its pages."""

import time
from collections.abc import Callable
from typing import Final, TypeVar

from tests.support.waiting import wait_until

T = TypeVar("T")

_PAUSE_S: Final = 0.4


def wait_slowly(fact: Callable[[], T], deadline_s: float, what: str) -> T:
    """Do as `wait_until`, but ask only about twice a second. Use it for a state that lasts.

    Ten pages of metrics a second cost five times as much as the idle service that makes them.
    """

    def ask() -> T:
        if not (seen := fact()):
            time.sleep(_PAUSE_S)
        return seen

    return wait_until(ask, deadline_s, what)
