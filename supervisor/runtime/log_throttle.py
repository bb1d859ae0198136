"""Rate limits for repeated log events: each event is logged once per interval, and repeats are counted.

    allow --first of its interval--> log it, with the number suppressed before
          --again-----------------> suppress and count it
    overdue: events with suppressed lines that have not occurred since

Always true: logged and suppressed events add up to all events, once the caller has logged the counts from `overdue`.
At most *keys* events are remembered; the one that was logged longest ago is forgotten first.

`Outage` is for a lasting condition. It logs the beginning, one line a minute, and the end.

Elsewhere: the log itself (log.py).
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Any


class LogThrottle:
    """Allows one event of each key per interval, and counts the others.

    >>> throttle = LogThrottle(every_s=1.0)
    >>> throttle.tell(log.warning, "database.unreachable", reason="connection refused")
    """

    def __init__(self, every_s: float = 1.0, *, now: Callable[[], float] = time.monotonic, keys: int = 1_000) -> None:
        self._every_s = every_s
        self._now = now
        self._keys = keys
        self._seen: OrderedDict[object, tuple[float, int]] = OrderedDict()

    def allow(self, key: object) -> int | None:
        """None if *key* was already allowed in this interval, else how many events were suppressed since then."""
        now = self._now()
        last, held = self._seen.get(key, (-1e18, 0))
        if now - last < self._every_s:
            self._seen[key] = (last, held + 1)
            return None
        self._seen[key] = (now, 0)
        self._seen.move_to_end(key)
        if len(self._seen) > self._keys:
            self._seen.popitem(last=False)
        return held

    def overdue(self, *, all_: bool = False) -> list[tuple[object, int]]:
        """The keys whose interval has passed with suppressed events, and how many; their counts start again at 0.

        The caller logs them. With *all_* the result includes keys whose interval has not passed: use it before the
        process ends.
        """
        now = self._now()
        found = [
            (key, held) for key, (last, held) in self._seen.items() if held and (all_ or now - last >= self._every_s)
        ]
        for key, _ in found:
            self._seen[key] = (now, 0)
        return found

    def tell(self, method: Callable[..., Any], event: str, **fields: Any) -> None:
        """Log *event* with *method* if the interval allows it; `suppressed` counts the events left out before."""
        held = self.allow(event)
        if held is not None:
            method(event, **fields, **({"suppressed": held} if held else {}))


class Outage:
    """Logs an outage of something: when it begins, once a minute while it lasts, and when it is over.

    Failures that are less than *settle_s* apart belong to one outage.
    """

    def __init__(
        self, every_s: float = 60.0, *, settle_s: float = 5.0, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._every_s = every_s
        self._settle_s = settle_s
        self._now = now
        self._since: float | None = None
        self._last = self._logged_at = 0.0

    def note_failure(self, method: Callable[..., Any], event: str, **fields: Any) -> None:
        """Note a failure. Log *event* with *method* if it is the first, or if the last line is *every_s* ago."""
        now = self._last = self._now()
        if self._since is None:
            self._since = self._logged_at = now
            method(event, **fields)
        elif now - self._logged_at >= self._every_s:
            self._logged_at = now
            method(event, **fields, for_s=round(now - self._since))

    def note_success(self, method: Callable[..., Any], event: str) -> None:
        """Note a success; log *event* with *method* if that ends an outage whose last failure is *settle_s* ago."""
        if self._since is not None and self._now() - self._last >= self._settle_s:
            method(event, after_s=round(self._last - self._since, 1))
            self._since = None
