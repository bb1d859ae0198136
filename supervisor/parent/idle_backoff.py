"""Lets the parts of a supervisor look less often while there is no work.

    awake --no work for AWAKE_S, and notifications arrive--> at rest --any sign of work--> awake

Some parts of a supervisor look for something again and again. At rest they wait longer between two looks. They miss
nothing by that: new work is announced by a notification or by a worker, or it falls due at a known time. The remaining
looks only find what was lost on the way.

Always true: a sign of work ends every long wait at once.

Elsewhere: who waits this way (parent/maintenance, parent/reporting/metrics_refresh.py). The poll for jobs does not: its
interval is a setting (parent/dispatch/poller.py).
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.runtime.pauses import wait_at_most

AWAKE_S: Final = 10.0


class IdleBackoff:
    """Knows whether there is work.

    Args:
        listening: Whether notifications arrive.
    """

    def __init__(self, *, listening: Callable[[], bool], now: Callable[[], float] = time.monotonic) -> None:
        self._listening = listening
        self._now = now
        self._worked_at = now()
        self._waiting: set[asyncio.Event] = set()

    @property
    def resting(self) -> bool:
        """Whether there has been no work for a while."""
        return self._listening() and self._now() - self._worked_at >= AWAKE_S

    def work(self) -> None:
        """Note that there is work, or that there may be."""
        self._worked_at = self._now()
        for event in self._waiting:
            event.set()
        self._waiting.clear()

    async def wait(self, event: asyncio.Event, seconds: float, at_rest_s: float) -> None:
        """Wait until *event* is set, for *seconds* at most.

        At rest wait for *at_rest_s* at most, if that is longer. A sign of work then sets *event*, which ends the wait.
        """
        await wait_at_most(event, seconds)
        if event.is_set() or at_rest_s <= seconds or not self.resting:
            return
        self._waiting.add(event)
        try:
            await wait_at_most(event, at_rest_s - seconds)
        finally:
            self._waiting.discard(event)
