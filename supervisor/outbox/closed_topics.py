"""Topics for which the broker accepts no events now: a full stream, a full queue, an account at its limit.

    open --close--> closed: its events wait --the wait is over: send one as a test--+-- confirmed --> open
                      ^                                                             |
                      '------------------- still full: a longer wait ---------------'

Always true: while a topic is closed, at most one event is sent per wait. A closed topic never counts as a failed
attempt of an event. If no event of a topic is sent for a minute after its wait, the topic is forgotten: its events are
gone, or another relay sends them.

Elsewhere: sending (sender.py); where events wait (event_buffer.py).
"""

import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

_WAIT_S: Final = (0.5, 15.0)
_FORGET_S: Final = 60.0


@dataclass(slots=True)
class _ClosedTopic:
    reason: str
    wait_s: float
    until: float
    is_probing: bool = False
    """Whether one event was sent to test if there is room."""


class ClosedTopics:
    """The closed topics of one broker; it is false while there are none."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._topics: dict[str, _ClosedTopic] = {}

    def __bool__(self) -> bool:
        return bool(self._topics)

    def close(self, topic: str, reason: str) -> float:
        """Note that the broker accepts no events of *topic*; returns the seconds until the event may be tried again."""
        now = self._now()
        state = self._topics.get(topic)
        min_wait_s, max_wait_s = _WAIT_S
        if state is None:
            state = self._topics[topic] = _ClosedTopic(reason, min_wait_s, now + min_wait_s)
        elif state.is_probing:  # otherwise this event was sent before the topic was closed, and tests nothing
            state.is_probing = False
            state.wait_s = min(max_wait_s, state.wait_s * 2)
            state.until = now + state.wait_s
        state.reason = reason
        return _with_jitter(state.until - now)

    def wait_s(self, topic: str) -> float:
        """Seconds that an event of *topic* must wait; 0 if it may be sent, perhaps as a test."""
        state = self._topics.get(topic)
        if state is None:
            return 0.0
        now = self._now()
        if now < state.until:
            return _with_jitter(state.until - now)
        state.is_probing = True
        state.until = now + state.wait_s  # this event is the test, and the others wait for its result
        return 0.0

    def open(self, topic: str) -> None:
        """Open *topic*, because the broker has accepted an event of it."""
        self._topics.pop(topic, None)

    def count(self) -> int:
        """How many topics are closed."""
        cutoff = self._now() - _FORGET_S
        for topic in [topic for topic, state in self._topics.items() if state.until < cutoff]:
            del self._topics[topic]
        return len(self._topics)

    def reason(self) -> str | None:
        """The name of one closed topic and the broker's reason; None if no topic is closed."""
        if not self.count():
            return None
        topic, state = next(iter(self._topics.items()))
        return f"{topic}: {state.reason}"


def _with_jitter(wait_s: float) -> float:
    """*wait_s* with a random extra, so that one event is tried before the others."""
    return max(0.01, wait_s) * random.uniform(1.0, 1.2)
