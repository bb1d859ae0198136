"""The return type of `forecast`.

Elsewhere: how it is estimated (core/features/forecast/).
"""

from datetime import datetime
from typing import NamedTuple


class Range(NamedTuple):
    """A time interval in which something is expected to happen, or has happened.

    Attributes:
        earliest, latest: The bounds of the interval.
    """

    earliest: datetime
    latest: datetime


class Forecast(NamedTuple):
    """An estimate of when a job will start and finish, as returned by `forecast`.

    Attributes:
        start: When the job is expected to start. If it has already started, both bounds are the start time.
        end: When the run is expected to finish. If that run fails, the job may be retried later.
        unknown: An explanation of why `start` or `end` is `None`, or `None` if both are known.
    """

    start: Range | None = None
    end: Range | None = None
    unknown: str | None = None
