"""Time: the local monotonic clock, and an estimate of the database's clock.

Every deadline in a process is a point on the monotonic clock, which cannot be
set back. All processes of a machine share that clock, so the parent can
pass such a point to a worker. Every stored time is in the database's time.
`DbClock` converts between the two clocks. It learns the offset from replies that
contain the database's current time.

    sent |------ database reads T -----| received      T lies in between:
          offset = T - middle, wrong by at most half the round trip

Always true: a new estimate replaces the old one if it is more exact, or if it contradicts the old one: then the
database's clock was set, or another server answers now.

Elsewhere: what is due when (parent); the times in the tables (db).
"""

import math
import random
import time
from collections.abc import Callable
from typing import Final

DRIFT: Final = 200e-6  # how fast two quartz clocks may drift apart, in seconds per second; NTP slews by 500e-6 at most

monotonic = time.monotonic
monotonic_ns = time.monotonic_ns

jitter = random.SystemRandom()
"""A private generator for jitter, because handlers may have seeded the global one."""


def to_ns(seconds: float) -> int:
    """Seconds as nanoseconds, at most 2**63 - 1; infinity gives that maximum."""
    return min(int(seconds * 1e9), 2**63 - 1) if seconds < 9.2e9 else 2**63 - 1


def remaining(deadline: float, now: float | None = None) -> float:
    """Seconds until *deadline*, a monotonic point; 0.0 when it has passed."""
    return max(0.0, deadline - (monotonic() if now is None else now))


class DbClock:
    """The database's clock, estimated on the monotonic one.

    Before the first observation it assumes that both machines agree on the
    wall clock, and `known` is false.
    """

    def __init__(self, *, now: Callable[[], float] = time.monotonic, wall: Callable[[], float] = time.time) -> None:
        self._now = now
        self._offset = wall() - now()
        self._error = math.inf
        self._observed_at = now()

    @property
    def known(self) -> bool:
        return self._error < math.inf

    @property
    def uncertainty_s(self) -> float:
        """How far off the estimate may be now, in seconds; infinite before the first observation."""
        return self._error + DRIFT * (self._now() - self._observed_at)

    def observe(self, database_s: float, sent: float, received: float) -> bool:
        """Update the estimate from one reply.

        Args:
            database_s: The database's clock_timestamp(), seconds since 1970.
            sent: Monotonic time just before the statement was sent.
            received: Monotonic time just after the reply arrived.

        Returns:
            True if the estimate changed.
        """
        error = (received - sent) / 2
        if not (math.isfinite(database_s) and 0 <= error < math.inf):
            return False
        offset = database_s - (sent + received) / 2
        current_error = self.uncertainty_s
        contradicts = abs(offset - self._offset) > error + current_error
        if error > current_error and not contradicts:
            return False
        self._offset, self._error, self._observed_at = offset, error, received
        return True

    def to_database(self, monotonic_s: float) -> float:
        """The database time (seconds since 1970) of a monotonic point."""
        return monotonic_s + self._offset

    def now(self) -> float:
        """The database's time now, seconds since 1970."""
        return self.to_database(self._now())
