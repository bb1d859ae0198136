"""Reads the range of a backfill as people write it: a month, a day or an exact time at each end.

    2030-02             all of February
    2030-02-14          that day
    2030-02-14 03:00    that second

Always true: both ends are included, and whatever has no UTC offset is read in the schedule's time zone, by the rules
that the schedule itself follows when the clocks change.
"""

import re
from datetime import UTC, date, datetime, time, timedelta
from typing import Final, NamedTuple

from supervisor.errors import InvalidSchedule
lazy from supervisor.core.features.cron.timetable import Timetable

type When = str | date | datetime

_MONTH: Final = re.compile(r"([0-9]{4})-([0-9]{1,2})")
_DAY: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_TIME: Final = re.compile(r"([0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9:.]+) ?(Z|UTC|[-+][0-9:]+)?")
_FORMS: Final = "a month (2030-02), a day (2030-02-14), a time (2030-02-14T03:00) or now"
_YEARS: Final = range(1970, 9999)


class NamedPeriod(NamedTuple):
    """The first and the last moment of a month, a day or a single time, in UTC."""

    first: datetime
    last: datetime


def read_period(field: str, when: object, timetable: Timetable, now: datetime) -> NamedPeriod:
    """The period that *when* names. Raises InvalidSchedule for *field*."""
    try:
        start, end = _local_bounds(when, now)
    except ValueError, OverflowError:
        raise InvalidSchedule(field, f"must be {_FORMS}, and exist in the calendar, not {str(when)[:60]!r}") from None
    if start.year not in _YEARS:
        raise InvalidSchedule(field, f"has the year {start.year}, must be {_YEARS[0]} to {_YEARS[-1]}")
    first = start.astimezone(UTC) if start.tzinfo else timetable.wall_time_to_utc(start)
    return NamedPeriod(first, first if end is None else timetable.wall_time_to_utc(end) - timedelta(seconds=1))


def _local_bounds(when: object, now: datetime) -> tuple[datetime, datetime | None]:
    """When a period begins, and when the next one does. That is None for a single time."""
    if isinstance(when, datetime):
        return when, None
    if isinstance(when, date):
        midnight = datetime.combine(when, time())
        return midnight, midnight + timedelta(days=1)
    text = when.strip().upper() if isinstance(when, str) else ""
    if text == "NOW":
        return now, None
    if month := _MONTH.fullmatch(text):
        start = datetime.combine(date(int(month[1]), int(month[2]), 1), time())
        return start, (start + timedelta(days=31)).replace(day=1)
    if _DAY.fullmatch(text):
        return _local_bounds(date.fromisoformat(text), now)
    if moment := _TIME.fullmatch(text):
        return datetime.fromisoformat(moment[1] + (moment[2] or "").replace("UTC", "Z")), None
    raise ValueError(text)
