"""Switches from notifications to fast polling while there are too many notifications (a *flood*).

    listening --more than MAX_PER_S in a second--> paused: poll --pause is over--> listening

A transaction that sends NOTIFY holds a server-wide lock until its commit is on disk, so such transactions commit one at
a time. A supervisor or relay that receives too many notifications therefore opts out of them for a while. If no process
wants them, none are sent. After the pause it opts in again, and soon sees whether the flood continues.

Always true: while paused, a poll that finds jobs or events is followed by the next within `every_s`. Each empty poll
doubles the interval, up to SLOWEST_POLL_S, so the rest of a pause is cheap once the flood is over. Each further pause
in the same flood is longer, up to MAX_PAUSE_S, so a long flood costs writers only a few notifications a second on
average.

Elsewhere: how enqueueing learns that it need not notify (service/parent/dispatch/heartbeat.py, functions/020_wake.sql),
and publishing (outbox/relay.py, outbox/sql/publish.sql); which worker is woken (service/parent/dispatch/waker.py).
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from supervisor.core.runtime.log import LogThrottle, get_logger

MAX_PER_S: Final = 100  # the maximum rate of notifications
POLL_EVERY_S: Final = 0.01
SLOWEST_POLL_S: Final = 0.1
MIN_PAUSE_S: Final = 2.0
MAX_PAUSE_S: Final = 16.0
_LOG_EVERY_S: Final = 60.0


class NotifyThrottle:
    """Decides from the number of notifications whether this process wants them.

    Args:
        poll: Queries for jobs or events. It is called again and again while notifications are paused.
        on_change: Called when a pause begins and when it ends.
        every_s: The time between two queries that find something.
        subject: The word for what *poll* finds, for the log.
        logger_name: The name of the logger.
    """

    def __init__(
        self,
        *,
        poll: Callable[[], None],
        on_change: Callable[[], None],
        every_s: float = POLL_EVERY_S,
        subject: str = "jobs",
        logger_name: str = "parent",
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._poll = poll
        self._on_change = on_change
        self._every_s = every_s
        self._subject = subject
        self._log = get_logger(logger_name)
        self._now = now
        self._log_throttle = LogThrottle(_LOG_EVERY_S)
        self._pause_begun = asyncio.Event()
        self._window_start = 0.0
        self._window_count = 0
        self._pause_s = 0.0
        self._poll_in_s = self._every_s
        self._resumed_at = float("-inf")

    @property
    def paused(self) -> bool:
        """Whether this process wants no notifications now."""
        return self._pause_begun.is_set()

    def handle_notification(self) -> None:
        """Count one notification, and begin a pause if there are too many."""
        now = self._now()
        if now - self._window_start >= 1.0:
            self._window_start, self._window_count = now, 0
        self._window_count += 1
        if self._window_count > MAX_PER_S and not self.paused:
            self._pause(now)

    def note_poll_result(self, found: bool) -> None:
        """Note the result of a query: whether it found any jobs or events."""
        self._poll_in_s = self._every_s if found else min(SLOWEST_POLL_S, 2 * self._poll_in_s)

    def _pause(self, now: float) -> None:
        same_flood = now - self._resumed_at < self._pause_s
        self._pause_s = min(MAX_PAUSE_S, 2 * self._pause_s) if same_flood else MIN_PAUSE_S
        self._poll_in_s = self._every_s
        self._pause_begun.set()
        self._on_change()
        self._log_throttle.emit(
            self._log.info,
            "notifications.paused",
            reason=f"more than {MAX_PER_S} notifications in a second: they delay the commits of other transactions",
            did=f"polling for {self._subject} every {self._every_s * 1000:g} ms instead, less often while there are "
            "none",
            for_s=self._pause_s,
        )

    async def run(self) -> None:
        """Call `poll` repeatedly during each pause, until cancelled."""
        while True:
            await self._pause_begun.wait()
            until = self._now() + self._pause_s
            while self._now() < until:
                self._poll()
                await asyncio.sleep(self._poll_in_s)
            self._resumed_at, self._window_count = self._now(), 0
            self._pause_begun.clear()
            self._on_change()
