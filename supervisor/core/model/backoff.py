"""Exponential backoff: the delay before a failed job's next attempt.

The delay doubles with each attempt, up to a cap. Random jitter keeps jobs that failed together from being retried
together:

    least(cap, base * 2^attempts) * uniform(1 - JITTER, 1 + JITTER)        seconds

The database computes the delay when it records the failure, using its own clock (db/schema/functions/010_backoff.sql,
which takes JITTER from here). `Backoff` has the same formula.

A handler may supply a function of the attempt number instead, which `evaluate_backoff` calls in the worker. If that
function raises or returns an invalid delay, the default backoff applies.

Always true: a delay is finite and not negative, for any attempt number.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from supervisor.core.runtime.clock import jitter

#: The longest wait between two attempts, in seconds (30 days).
MAX_DELAY_S: Final = 30 * 86_400.0

#: The fraction by which jitter may lengthen or shorten a delay.
JITTER: Final = 0.5

type BackoffFunction = Callable[[int], float | timedelta]


@dataclass(frozen=True, slots=True)
class Backoff:
    """Exponential backoff with jitter: the delay before a failed job is retried.

    After attempt `n` fails, the delay is `min(cap, base * 2**n)` seconds, multiplied by a random factor between 0.5 and
    1.5. For example, `Backoff(5)` waits about 10, 20 and 40 seconds after the first three attempts. `Backoff(0)`
    retries immediately.

    Attributes:
        base: Half of the first delay, in seconds.
        cap: The longest delay before jitter is applied, in seconds. At most 30 days.
    """

    base: float = 1.0
    cap: float = 3600.0

    def __post_init__(self) -> None:
        for name, value in (("base", self.base), ("cap", self.cap)):
            if isinstance(value, bool) or not isinstance(value, int | float):
                raise TypeError(f"backoff {name} must be seconds as a number, not {type(value).__name__}")
            if not 0 <= value <= sys.float_info.max:
                raise ValueError(f"backoff {name} must be a finite number of seconds, 0 or more")
        if self.cap > MAX_DELAY_S:
            raise ValueError(f"backoff cap={self.cap:g} s is above the limit of {MAX_DELAY_S:g} s (30 days)")

    def upper(self, attempts: int) -> float:
        """Return the delay in seconds after *attempts* attempts, without jitter. It never exceeds the cap."""
        # The exponent is bounded first, because 2.0**1024 would raise.
        exponent = min(max(attempts, 0), 1000)
        return min(float(self.cap), float(self.base) * 2.0**exponent)

    def varied(self, attempts: int) -> float:
        """Return the delay in seconds after *attempts* attempts, with jitter."""
        return jitter.uniform(*jitter_range(self.upper(attempts)))


def jitter_range(seconds: float) -> tuple[float, float]:
    """Return the shortest and the longest delay that *seconds* can become with jitter."""
    return seconds * (1 - JITTER), seconds * (1 + JITTER)


def evaluate_backoff(function: BackoffFunction, attempt: int) -> tuple[float | None, str | None]:
    """Call a handler's backoff function for the delay after *attempt* (counted from 1). Never raises.

    Returns:
        (seconds, None), or (None, problem). With a problem the default wait applies, and the caller logs the problem.
    """
    try:
        delay = function(attempt)
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if isinstance(seconds, bool) or not isinstance(seconds, int | float):
            return None, f"backoff function returned {type(seconds).__name__}, not seconds"
        if not 0 <= seconds <= MAX_DELAY_S:  # NaN compares false with everything
            return None, f"backoff function returned a wait outside 0..{MAX_DELAY_S:g} s"
        return float(seconds), None
    except BaseException as error:
        return None, f"backoff function raised {type(error).__name__}"


def cap_of(backoff: Backoff | BackoffFunction | None) -> float:
    """The longest delay that a response's Retry-After may cause: the cap of *backoff*, or an hour if it has none."""
    return (backoff if isinstance(backoff, Backoff) else Backoff()).cap
