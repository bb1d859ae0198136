"""Detects schedules that are valid, but probably do not fire when their author expects.

Elsewhere: steps that exceed their field's range (`misleading_step` in timetable.py); the equivalent warning about
intervals in SQL (sql/schedules.sql).
"""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import islice, pairwise
from typing import Any, Final

from supervisor.core.features.cron.intervals import interval_of
from supervisor.core.features.cron.timetable import Timetable
from supervisor.core.runtime.advice import warn

_TIME_FIELD_SIZES: Final = (("second", 60), ("minute", 60), ("hour", 24))
_WEEKDAYS: Final = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_COMPARED_TICKS: Final = 400  # for a daily schedule, these include both changes of the clocks
_COMPARED_PERIOD: Final = timedelta(days=800)  # includes a February of 28 days
_SHORTEST_DAY_S: Final = 22 * 3600.0  # clocks go forward by up to two hours


def year_field_warning(line: str | None) -> str | None:
    """Describe the mistake if the valid *line* is in AWS's format, whose sixth field is the year.

    AWS requires `?` in one of the two day fields. Read with seconds first, that `?` falls on the hour or the month.
    """
    fields = _fields(line)
    if len(fields) != 6 or fields.count("?") != 1 or fields.index("?") not in (2, 4) or fields[5] != "*":
        return None
    without_year = " ".join(fields[:5]).replace("?", "*")
    weekdays = ", with names such as MON for the weekdays" if re.search("[0-9]", fields[4]) else ""
    return (
        "seems to end with a year, as in AWS, but the first of six fields is the second here. "
        f'Leave out the year: "{without_year}"{weekdays}'
    )


def warn_of_schedule(name: str, line: str | None, stored: str, zone: str | None) -> None:
    """Report the `pitfalls` of the schedule *name*."""
    for pitfall in pitfalls(line, stored, zone):
        warn(f"schedule {name!r}: {pitfall}")


def pitfalls(line: str | None, stored: str, zone: str | None) -> Iterator[str]:
    """Yield a warning for each part of a valid schedule that is easy to misread.

    Args:
        line: The expression as it was typed, if that is known.
        stored: The expression or the interval as it is stored.
    """
    if interval_of(stored) is not None:
        if zone not in (None, "UTC"):
            yield (
                f"the time zone {zone} has no effect on an interval, which is counted from 1970 in UTC. "
                "For a local time of day, use a cron expression"
            )
        return
    if zone is not None and (offset := re.fullmatch("Etc/GMT([+-])([1-9][0-9]?)", zone)):
        meaning = f"UTC{'-' if offset[1] == '+' else '+'}{offset[2]}"
        yield f"the time zone {zone} is {meaning}, because these names invert the sign. Use a name such as Europe/Paris"
    raw_fields = _fields(line)
    if (
        raw_fields[-3:-2] == ["?"]
        and year_field_warning(line) is None
        and (number := re.match("[0-7]", raw_fields[-1]))
    ):
        yield (
            f"the weekday {number[0]} is {_WEEKDAYS[int(number[0])]} here, but Quartz and AWS count from Sunday as 1. "
            "Use names such as MON"
        )
    time_fields = stored.split()[:-3]
    for field, (name, size) in zip(time_fields, _TIME_FIELD_SIZES[-len(time_fields) :], strict=True):
        step = re.fullmatch("[*0]/([0-9]+)", field)
        if step and size / 3 < int(step[1]) < size and size % int(step[1]):
            values = ", ".join(map(str, range(0, size, int(step[1]))))
            yield f"{field} fires at {name}s {values}, so its gaps are uneven. For even gaps, use the option every"


def holds_key_until_next_run(stored: str, zone: str, options: Mapping[str, Any]) -> bool:
    """Whether a finished job with *options* may still hold its unique key at the valid schedule's next tick."""
    held_s: float | None = options.get("unique_for")
    if held_s is None or set(options.get("unique_states") or ["done"]) <= {"queued", "running"}:
        return False
    has_one_time_of_day = interval_of(stored) is None and all(field.isdecimal() for field in stored.split()[:-3])
    if has_one_time_of_day and held_s <= _SHORTEST_DAY_S:
        return False
    return held_s > _shortest_gap_s(stored, zone)


def warn_of_held_key(kind: str) -> None:
    """Report `holds_key_until_next_run`. The text names only *kind*, so thousands of its schedules cause one line."""
    warn(
        f"a schedule of {kind!r} can skip runs: unique_for keeps a finished job's unique_key after the next run is "
        "due. Make unique_for no longer than the shortest time between two runs, or remove it"
    )


@lru_cache(maxsize=1000)
def _shortest_gap_s(stored: str, zone: str) -> float:
    now, shortest_s = datetime.now(UTC), float("inf")
    for earlier, later in pairwise(islice(Timetable(stored, zone).ticks(now), _COMPARED_TICKS)):
        shortest_s = min(shortest_s, (later - earlier).total_seconds())
        if later - now > _COMPARED_PERIOD:
            break
    return shortest_s


def _fields(line: str | None) -> list[str]:
    """The fields of *line*, without a time zone before them."""
    return re.sub(r"^\s*(?:CRON_)?TZ\s*=\s*\S+", "", line or "").split()
