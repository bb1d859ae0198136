"""Backoff for workers that exit before they are ready, and the rule for when the supervisor gives up.

    first failed start      the next worker starts at once
    each further one        one start at a time for the whole supervisor, after a delay that doubles up to a limit
    a worker is ready       all missing workers start at once, and the count starts again at 0
    no worker ever was      the supervisor exits after a few more failures than it has workers

Always true: the backoff is shared by all workers, because whatever prevents one from starting (a library, a resource
limit, the machine) affects them all.

Elsewhere: deaths of workers that have been ready (restart_backoff.py).
"""

import asyncio
import random
import time
from typing import Final

from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings

_EXTRA_ATTEMPTS: Final = 8
_GIVE_UP_AFTER_S: Final = 300.0  # give up after this long without a ready worker, in case each start is slow


class FailedStarts:
    """Counts the consecutive failed starts of one supervisor's workers."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._started_at = time.monotonic()
        self._next_start_at = 0.0
        self._worker_ready = asyncio.Event()
        self.succeeded = False
        """Whether a worker was ever ready, so its handlers could be imported."""
        self.deaths = 0
        """How many workers ended before they were ready, since one was last ready."""

    def note_ready(self) -> None:
        """Note that a worker is ready."""
        self.succeeded = True
        self.deaths = 0
        self._next_start_at = 0.0
        self._worker_ready.set()

    def note_failure(self) -> float:
        """Note that a worker ended before it was ready. Returns the seconds until the next one may start."""
        self.deaths += 1
        self._worker_ready.clear()
        if self.deaths < 2:
            return 0.0
        settings, now = self._settings, time.monotonic()
        pause = min(settings.restart_backoff_cap_s, settings.restart_backoff_s * 2.0 ** min(self.deaths - 2, 20))
        self._next_start_at = max(now, self._next_start_at) + pause * random.uniform(0.75, 1.25)
        return self._next_start_at - now

    @property
    def should_give_up(self) -> bool:
        """Whether to give up, because no worker has ever become ready despite enough attempts."""
        attempts_exhausted = self.deaths >= self._settings.processes + _EXTRA_ATTEMPTS
        return not self.succeeded and (
            attempts_exhausted or (self.deaths > 1 and time.monotonic() - self._started_at > _GIVE_UP_AFTER_S)
        )

    async def wait(self, seconds: float) -> None:
        """Wait for *seconds*, or until a worker is ready."""
        await wait_at_most(self._worker_ready, seconds)
