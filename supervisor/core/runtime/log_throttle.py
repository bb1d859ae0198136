"""Rate limits for repeated log events: each event is logged once per interval, and repeats are counted.

    allow --first of its interval--> log it, with the number suppressed before
          --again-----------------> suppress and count it
    overdue: events with suppressed lines that have not occurred since

Always true: logged and suppressed events add up to all events, once the caller has logged the counts from `overdue`.
At most *keys* events are remembered; the one that was logged longest ago is forgotten first.

`Outage` is for a lasting condition. It logs the beginning, one line a minute, and the end.

Elsewhere: the log itself (log.py).
"""

import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Any


class LogThrottle:
    """Allows one event of each key per interval, and counts the others.

    >>> throttle = LogThrottle(every_s=1.0)
    >>> throttle.emit(log.warning, "database.unreachable", reason="connection refused")
    """

    def __init__(self, every_s: float = 1.0, *, now: Callable[[], float] = time.monotonic, keys: int = 1_000) -> None:
        self._every_s = every_s
        self._now = now
        self._max_keys = keys
        self._seen: OrderedDict[object, tuple[float, int]] = OrderedDict()

    def allow(self, key: object) -> int | None:
        """None if *key* was already allowed in this interval, else how many events were suppressed since then."""
        now = self._now()
        logged_at, suppressed = self._seen.get(key, (-1e18, 0))
        if now - logged_at < self._every_s:
            self._seen[key] = (logged_at, suppressed + 1)
            return None
        self._seen[key] = (now, 0)
        self._seen.move_to_end(key)
        if len(self._seen) > self._max_keys:
            self._seen.popitem(last=False)
        return suppressed

    def overdue(self, *, all_: bool = False) -> list[tuple[object, int]]:
        """The keys whose interval has passed with suppressed events, and how many; their counts start again at 0.

        The caller logs them. With *all_* the result includes keys whose interval has not passed: use it before the
        process ends.
        """
        now = self._now()
        counts = [
            (key, suppressed)
            for key, (logged_at, suppressed) in self._seen.items()
            if suppressed and (all_ or now - logged_at >= self._every_s)
        ]
        for key, _ in counts:
            self._seen[key] = (now, 0)
        return counts

    def emit(self, method: Callable[..., Any], event: str, **fields: Any) -> None:
        """Log *event* with *method* if the interval allows it; `suppressed` counts the events left out before."""
        suppressed = self.allow(event)
        if suppressed is not None:
            method(event, **fields, **({"suppressed": suppressed} if suppressed else {}))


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
        self._began_at: float | None = None
        self._last_failure_at = self._logged_at = 0.0

    def note_failure(self, method: Callable[..., Any], event: str, **fields: Any) -> None:
        """Note a failure. Log *event* with *method* if it is the first, or if the last line is *every_s* ago."""
        now = self._last_failure_at = self._now()
        if self._began_at is None:
            self._began_at = self._logged_at = now
            method(event, **fields)
        elif now - self._logged_at >= self._every_s:
            self._logged_at = now
            method(event, **fields, for_s=round(now - self._began_at))

    def note_success(self, method: Callable[..., Any], event: str) -> None:
        """Note a success; log *event* with *method* if that ends an outage whose last failure is *settle_s* ago."""
        if self._began_at is not None and self._now() - self._last_failure_at >= self._settle_s:
            method(event, after_s=round(self._last_failure_at - self._began_at, 1))
            self._began_at = None
