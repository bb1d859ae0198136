"""Slows down the parent's periodic queries while the supervisor is idle (*at rest*).

    awake --no work for IDLE_AFTER_S, and notifications arrive--> at rest --any sign of work--> awake

Longer intervals miss nothing, because new work is announced by a notification or a worker, or is due at a known time.
The remaining queries are only a safety net for lost announcements.

Always true: a sign of work ends every long wait at once.

Elsewhere: its users (parent/maintenance, service/parent/reporting/metrics_refresh.py). The poll for jobs does not slow
down, because its interval is a setting (service/parent/dispatch/poller.py).
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.runtime.pauses import wait_at_most

IDLE_AFTER_S: Final = 10.0


class IdleBackoff:
    """Tracks whether the supervisor is idle. *listening* returns whether notifications arrive."""

    def __init__(self, *, listening: Callable[[], bool], now: Callable[[], float] = time.monotonic) -> None:
        self._listening = listening
        self._now = now
        self._worked_at = now()
        self._waiting: set[asyncio.Event] = set()

    @property
    def is_idle(self) -> bool:
        """Whether there has been no work for a while."""
        return self._listening() and self._now() - self._worked_at >= IDLE_AFTER_S

    def record_activity(self) -> None:
        """Record possible activity, and end all long waits."""
        self._worked_at = self._now()
        for event in self._waiting:
            event.set()
        self._waiting.clear()

    async def wait(self, event: asyncio.Event, seconds: float, idle_wait_s: float) -> None:
        """Wait until *event* is set, for at most *seconds*.

        When idle, wait up to *idle_wait_s* instead, if that is longer. Any activity then sets *event*.
        """
        await wait_at_most(event, seconds)
        if event.is_set() or idle_wait_s <= seconds or not self.is_idle:
            return
        self._waiting.add(event)
        try:
            await wait_at_most(event, idle_wait_s - seconds)
        finally:
            self._waiting.discard(event)
