"""Decides how soon a process that crashed is started again.

Within its budget it starts again at once. Beyond the budget the delay doubles up to a limit, but restarts never stop.
"""

import random
import time
from collections import deque
from typing import Final

from supervisor.core.settings import Settings

_WINDOW_S: Final = 60.0


class RestartBudget:
    """The crashes within the last minute, of the workers with one number, or of one side process."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._crashes: deque[float] = deque()

    def delay(self) -> float:
        """Note a crash. Returns the seconds until the next start."""
        now = time.monotonic()
        self._crashes.append(now)
        while self._crashes[0] < now - _WINDOW_S:
            self._crashes.popleft()
        excess_crashes = len(self._crashes) - self._settings.restart_budget
        if excess_crashes <= 0:
            return 0.0
        delay = self._settings.restart_backoff_s * 2.0 ** min(excess_crashes - 1, 20)
        return min(self._settings.restart_backoff_cap_s, delay) * random.uniform(0.75, 1.25)
