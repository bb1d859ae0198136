"""Which sizes tests have: those of the reported failures with TEST_FULL=1, else ones that take seconds."""

import math
import os
from typing import Final

FULL: Final = os.environ.get("TEST_FULL", "") not in ("", "0")
_IS_TIMED: Final = FULL or os.environ.get("TEST_TIMED", "") not in ("", "0")


def within(stated_s: float, *, busy_s: float = math.inf) -> float:
    """How long something may take: *stated_s* in `make time-limits` and at full size, which need a quiet machine.

    Other runs share few processors, and allow *busy_s*. Choose it below what the fault that the test looks for would
    take, such as a poll or a timeout.
    """
    return stated_s if _IS_TIMED else busy_s
