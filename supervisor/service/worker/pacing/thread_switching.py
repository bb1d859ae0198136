"""Lets jobs that wait, and the event loop, get the interpreter back quickly while another job computes.

A thread that returns from a system call waits for Python's switch interval, 5 ms, before it takes the interpreter from
a computing thread. An HTTP request or a claim makes about ten such calls, so it would lose 50 ms.

Always true: an interval that the application has set is left alone.

Elsewhere: noticing that a job computes (pacer.py).
"""

import math
import sys
from typing import Final

_DEFAULT_INTERVAL_S: Final = 0.005
"""Python's default. With a tenth of it, a request loses no more than one such interval."""


class ThreadSwitching:
    """The switch interval of this process."""

    def __init__(self) -> None:
        self._interval_s = _DEFAULT_INTERVAL_S

    def adapt(self, computing: int) -> None:
        """Note how many jobs compute. Several keep the usual interval, since they would interrupt each other too."""
        wanted_s = _DEFAULT_INTERVAL_S / 10 if computing == 1 else _DEFAULT_INTERVAL_S
        if wanted_s != self._interval_s and math.isclose(sys.getswitchinterval(), self._interval_s, rel_tol=0.01):
            sys.setswitchinterval(wanted_s)
            self._interval_s = wanted_s
