"""Pauses in the loops of the supervisor itself: exponential backoff, and a wait that an event can cut short.

Elsewhere: the backoff between the attempts of a job (core/model/backoff.py).
"""

import asyncio


class RetryDelays:
    """The pauses of a retry loop, in seconds. Each is twice as long as the one before, up to *longest_s*."""

    def __init__(self, first_s: float, longest_s: float) -> None:
        self._first_s = self._next_s = first_s
        self._longest_s = longest_s

    def next_s(self) -> float:
        """Return the pause before the next attempt. The caller waits, and adds jitter if it needs any."""
        pause_s, self._next_s = self._next_s, min(self._longest_s, 2 * self._next_s)
        return pause_s

    def reset(self) -> None:
        """Begin again with the first pause, as after a success."""
        self._next_s = self._first_s


async def wait_at_most(event: asyncio.Event, seconds: float) -> None:
    """Return when *event* is set or *seconds* have passed."""
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        pass
