"""Topics for which the broker accepts no events now: a full stream, a full queue, an account at its limit.

    open --close--> closed: its events wait --the wait is over: send one as a test--+-- confirmed --> open
                      ^                                                             |
                      '------------------- still full: a longer wait ---------------'

Always true: while a topic is closed, at most one event is sent per wait. A closed topic never counts as a failed
attempt of an event. If no event of a topic is sent for a minute after its wait, the topic is forgotten: its events are
gone, or another relay sends them.

Elsewhere: sending (sender.py); where events wait (event_buffer.py).
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

_WAIT_S: Final = (0.5, 15.0)
_FORGET_S: Final = 60.0


@dataclass(slots=True)
class _Closed:
    reason: str
    wait_s: float
    until: float
    trying: bool = False
    """Whether one event was sent to test if there is room."""


class ClosedTopics:
    """The closed topics of one broker; it is false while there are none."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._topics: dict[str, _Closed] = {}

    def __bool__(self) -> bool:
        return bool(self._topics)

    def close(self, topic: str, reason: str) -> float:
        """Note that the broker accepts no events of *topic*; returns the seconds until the event may be tried again."""
        now, known = self._now(), self._topics.get(topic)
        least, most = _WAIT_S
        if known is None:
            known = self._topics[topic] = _Closed(reason, least, now + least)
        elif known.trying:  # otherwise this event was sent before the topic was closed, and tests nothing
            known.trying = False
            known.wait_s = min(most, known.wait_s * 2)
            known.until = now + known.wait_s
        known.reason = reason
        return _spread(known.until - now)

    def wait_s(self, topic: str) -> float:
        """Seconds that an event of *topic* must wait; 0 if it may be sent, perhaps as a test."""
        known = self._topics.get(topic)
        if known is None:
            return 0.0
        now = self._now()
        if now < known.until:
            return _spread(known.until - now)
        known.trying = True
        known.until = now + known.wait_s  # this event is the test, and the others wait for its result
        return 0.0

    def open(self, topic: str) -> None:
        """Open *topic*, because the broker has accepted an event of it."""
        self._topics.pop(topic, None)

    def count(self) -> int:
        """How many topics are closed."""
        limit = self._now() - _FORGET_S
        for topic in [topic for topic, known in self._topics.items() if known.until < limit]:
            del self._topics[topic]
        return len(self._topics)

    def reason(self) -> str | None:
        """The name of one closed topic and the broker's reason; None if no topic is closed."""
        if not self.count():
            return None
        topic, known = next(iter(self._topics.items()))
        return f"{topic}: {known.reason}"


def _spread(wait_s: float) -> float:
    """*wait_s* with a random extra, so that one event is tried before the others."""
    return max(0.01, wait_s) * random.uniform(1.0, 1.2)
