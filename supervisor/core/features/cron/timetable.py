"""Computes the ticks (scheduled times) of a schedule, across time zones and daylight saving changes.

    Timetable("30 2 * * *", "Europe/Paris").after(moment) --> the next tick, a moment in UTC
    Timetable(...).due(first, now, most)                  --> the ticks to fire now, and the next one

    five fields   minute hour day-of-month month day-of-week
    six fields    a second before them
    also          names (MON, JAN), ranges, lists, */15, L and LW (last day, last weekday), 1#2, 5L
    in crontabs   @daily and similar words, CRON_TZ=Europe/Paris before the fields, ? for * (core/model/cron.py)

A schedule restricted to certain hours (`30 2 * * *`) follows the wall clock, and each of its times occurs once a day. A
time that the spring change skips fires at the change itself (in Paris, 02:30 fires at 03:00), and several such ticks
merge into one. A time that the autumn change repeats fires at its first occurrence.

A schedule for all hours (`*/15 * * * *`) follows elapsed time. It skips local times that do not exist, and fires again
in the repeated hour.

An interval ("every 90m") ticks at its multiples since 1970 in UTC. Restarts and clock changes do not affect it.

Always true: ticks are whole seconds in UTC. They do not depend on where a search starts: for any moment between two
ticks, `after` returns the later one. The work of a search is bounded, however many ticks were missed.

Elsewhere: parsing (cronsim); zones (zoneinfo, tzdata); handlers' schedules (model/cron.py); firing them (parent.py).
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from supervisor.core.features.cron.intervals import interval_of
from supervisor.errors import InvalidSchedule

MAX_EXPRESSION_BYTES: Final = 200
SKIP_AFTER_S: Final = 60.0
"""With missed="skip", a tick that is more than this many seconds late is not fired."""

CRON_FIELDS_HELP: Final = "minute hour day month weekday, optionally a second before them"
"""Describes the fields of a cron expression, for error messages."""
_HOURS_PER_DAY: Final = 24
_MAX_COUNTED_TICKS: Final = 10_000
_PARSE_START: Final = datetime(2001, 1, 1)  # noqa: DTZ001 - only for parsing
_UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LONG_NAME: Final = re.compile(r"(SUN|MON|TUE|WED|THU|FRI|SAT|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)[A-Z]")
_FIELDS: Final = (("second", 60), ("minute", 60), ("hour", 24), ("day-of-month", 31), ("month", 12), ("day-of-week", 7))
_SECOND: Final = timedelta(seconds=1)
_DAY: Final = timedelta(days=1)


class DueTicks(NamedTuple):
    """Which ticks of an entry are due.

    Attributes:
        to_fire: The ticks to fire, oldest first.
        skipped: How many ticks were due and are not fired. If `is_count_exact` is false, there may be more.
        next: The first tick that is not due yet; None if there is none within fifty years.
        is_count_exact: Whether all missed ticks were counted.
    """

    to_fire: tuple[datetime, ...]
    skipped: int
    next: datetime | None
    is_count_exact: bool = True


class Timetable:
    """The ticks of one expression or interval in one time zone.

    Raises:
        InvalidSchedule: with `cron` or `tz` as the field.
    """

    def __init__(self, expression: str, zone: str = "UTC") -> None:
        self._every_s = interval_of(expression)
        self.expression = expression if self._every_s else _check_expression(expression)
        self._zone: tzinfo = check_zone(zone)
        if self._every_s:
            return
        self._six_fields = self.expression if len(self.expression.split()) == 6 else f"0 {self.expression}"
        try:
            parsed = CronSim(self._six_fields, _PARSE_START)
            self._follows_wall_clock = len(parsed.hours) < _HOURS_PER_DAY
            next(parsed)
        except (CronSimError, ValueError, AssertionError, RecursionError) as error:
            problem = str(error).lower() or "cannot be read"
            field_by_problem = dict(zip((f"bad {name}" for name, _ in _FIELDS), self._six_fields.split(), strict=True))
            if problem == "bad day-of-month" and _has_valid_days(self._six_fields):
                problem += "; the chosen months have no such day, so the schedule would never be due"
            if long_name := _LONG_NAME.search(field_by_problem.get(problem, "")):
                problem += f"; names have three letters, as in {long_name[1]}"
            elif "-" in field_by_problem.get(problem, ""):
                problem += "; a range must go upwards within its field, as in 22-23,0-2"
            if problem.startswith("bad month") and _is_followed_by_year(self.expression):
                problem = "it seems to end with a year, as in AWS. Leave out the last field"
            raise InvalidSchedule("cron", f"is not a cron expression: {problem} ({CRON_FIELDS_HELP})") from None
        except StopIteration:
            raise InvalidSchedule("cron", "is never due: no such day within fifty years") from None

    def after(self, moment: datetime) -> datetime | None:
        """The first tick later than *moment* (aware), in UTC; None if there is none within fifty years."""
        return next(self.ticks(moment), None)

    def upcoming(self, moment: datetime, count: int) -> list[datetime]:
        """The next *count* ticks later than *moment*."""
        return list(islice(self.ticks(moment), count))

    def ticks(self, moment: datetime) -> Iterator[datetime]:
        """Every tick later than *moment*, in UTC, in order."""
        try:
            if self._every_s:
                yield from _multiples(timedelta(seconds=self._every_s), moment)
            else:
                ticks_after = self._ticks_by_wall_clock if self._follows_wall_clock else self._ticks_by_elapsed_time
                yield from ticks_after(moment.astimezone(UTC))
        except OverflowError:
            return  # after the year 9999

    def _ticks_by_wall_clock(self, last: datetime) -> Iterator[datetime]:
        for wall_time in CronSim(self._six_fields, _naive(last.astimezone(self._zone))):
            tick = self.wall_time_to_utc(wall_time)
            if tick > last:
                last = tick
                yield tick

    def _ticks_by_elapsed_time(self, last: datetime) -> Iterator[datetime]:
        """Yield ticks by elapsed time.

        The UTC offset is fixed between two clock changes, so this handles one such period at a time.
        """
        offset: timedelta | None = self._offset(last)
        while offset is not None:
            period_offset, offset = offset, None
            for wall_time in CronSim(self._six_fields, _naive(last + period_offset)):
                tick = wall_time.replace(tzinfo=UTC) - period_offset
                if tick - last > 2 * _DAY:
                    # The offset may have changed twice in this gap. It has no ticks, so resume a day before its end.
                    last = tick - _DAY
                    offset = self._offset(last)
                    break
                if self._offset(tick) != period_offset:
                    change = self._find_offset_change(last, tick)
                    last, offset = change - _SECOND, self._offset(change)
                    break
                last = tick
                yield tick

    def due(self, first: datetime, now: datetime, max_missed: int) -> DueTicks:
        """Return the newest *max_missed* ticks between the tick *first* and *now*, which are the ones to fire.

        If *max_missed* is 0, the newest tick is fired only if it is at most SKIP_AFTER_S late.
        """
        if first > now:
            return DueTicks((), 0, first)
        keep = max(1, max_missed)
        newest: list[datetime] = []
        count = 0
        next_tick = None
        exact = True
        for tick in self.ticks(first - _SECOND):
            if tick > now:
                next_tick = tick
                break
            count += 1
            newest.append(tick)
            if count == _MAX_COUNTED_TICKS:
                exact = False
                break
            if len(newest) > 2 * keep:
                del newest[:-keep]
        if not exact:
            newest, next_tick = self._newest_ticks(now, keep)
        newest = newest[-keep:]
        if max_missed == 0:
            newest = [tick for tick in newest if (now - tick).total_seconds() <= SKIP_AFTER_S]
        return DueTicks(tuple(newest), count - len(newest), next_tick, exact)

    def _newest_ticks(self, now: datetime, keep: int) -> tuple[list[datetime], datetime | None]:
        """Return the newest *keep* ticks until *now*, and the one after. There must be many more than *keep*."""
        lookback = timedelta(seconds=keep)
        while True:
            ticks: list[datetime] = []
            for tick in self.ticks(now - lookback):
                if tick > now:
                    if len(ticks) >= keep:
                        return ticks[-keep:], tick
                    break
                ticks.append(tick)
            lookback *= 2

    def wall_time_to_utc(self, wall_time: datetime) -> datetime:
        """Return when the local clock first shows *wall_time*, or would have shown it."""
        first = wall_time.replace(tzinfo=self._zone, fold=0)
        moment = first.astimezone(UTC)
        if moment.astimezone(self._zone).replace(tzinfo=None) == wall_time:
            return moment
        # This local time does not exist. With fold=1 the later offset applies, which gives a moment before the change.
        return self._find_offset_change(wall_time.replace(tzinfo=self._zone, fold=1).astimezone(UTC), moment)

    def _find_offset_change(self, early: datetime, late: datetime) -> datetime:
        """Bisect for the first second whose UTC offset differs from that of *early*. The offset at *late*
        must differ.
        """
        early, early_offset = early.replace(microsecond=0), self._offset(early)
        while late - early > _SECOND:
            middle = early + (late - early) // (2 * _SECOND) * _SECOND
            if self._offset(middle) == early_offset:
                early = middle
            else:
                late = middle
        return late

    def _offset(self, moment: datetime) -> timedelta:
        return moment.astimezone(self._zone).utcoffset() or timedelta()


@lru_cache(1000)
def cached_timetable(expression: str, zone: str) -> Timetable:
    """A `Timetable` that is parsed only once, because thousands of schedules may share their timing."""
    return Timetable(expression, zone)


def misleading_step(expression: str) -> str | None:
    """Describe a step of the valid *expression* that does not do what it says; None if there is none."""
    fields = expression.upper().split()
    for field, (name, size) in zip(fields, _FIELDS[-len(fields) :], strict=True):
        for term in field.split(","):
            values, *steps = term.split("/")
            first, _, last = values.partition("-")
            if len(steps) > 1:
                reason = "a range can have only one step"
            elif steps and (first in ("L", "LW") or first == last):
                reason = "a step needs a range of several values"
            elif steps and steps[0].isdecimal() and int(steps[0]) > size:
                reason = f"that field begins anew after {size} values: for a longer interval, use every"
            else:
                continue
            return f"has {term} as its {name}, but {reason}"
    return None


def _multiples(interval: timedelta, moment: datetime) -> Iterator[datetime]:
    tick = _UNIX_EPOCH + (moment - _UNIX_EPOCH) // interval * interval
    while True:
        tick += interval
        yield tick


def _naive(moment: datetime) -> datetime:
    return moment.replace(tzinfo=None, fold=0)


def check_zone(zone: object) -> tzinfo:
    """Return the time zone named *zone*. Raises InvalidSchedule for the field `tz` if this machine does not know it."""
    if not isinstance(zone, str):
        raise InvalidSchedule("tz", f"must be the name of a time zone, not {type(zone).__name__}")
    if zone == "UTC":
        return UTC
    try:
        if zone != "localtime":  # which differs between machines
            return ZoneInfo(zone)
    except KeyError, ValueError, OSError:
        pass
    raise InvalidSchedule("tz", f"{zone[:60]!r} is not a known time zone (names are as in Europe/Paris)")


def _has_valid_days(six_fields: str) -> bool:
    """Whether the day-of-month field of *six_fields* is valid for at least one month."""
    return _can_parse(f"0 0 {six_fields.split()[3]} * *")


def _is_followed_by_year(expression: str) -> bool:
    """Whether *expression* consists of five valid fields and a `*`."""
    *fields, last = expression.split()
    return len(fields) == 5 and last == "*" and _can_parse(" ".join(fields))


def _can_parse(expression: str) -> bool:
    try:
        CronSim(expression, _PARSE_START)
    except CronSimError, ValueError, AssertionError, RecursionError:
        return False
    return True


def _check_expression(expression: object) -> str:
    if not isinstance(expression, str):
        raise InvalidSchedule("cron", f"must be a cron expression, not {type(expression).__name__}")
    if len(expression.encode("utf-8", "replace")) > MAX_EXPRESSION_BYTES:
        raise InvalidSchedule("cron", f"must be at most {MAX_EXPRESSION_BYTES} bytes long")
    fields = expression.split()
    if expression.lstrip().lower().startswith(("cron(", "rate(")):
        raise InvalidSchedule("cron", "is in the format of AWS: write five fields without the year, or use every")
    if (len(fields) in (6, 7) and re.fullmatch(r"20[0-9]{2}[-,/0-9]*", fields[-1])) or fields[6:] == ["*"]:
        raise InvalidSchedule(
            "cron", f"has {len(fields)} fields and ends with a year: leave it out ({CRON_FIELDS_HELP})"
        )
    if re.search(r",\s|\s,", " ".join(fields[:6])):
        raise InvalidSchedule("cron", "has a space in a list, which begins a new field: write MON,WED, not MON, WED")
    if len(fields) not in (5, 6):
        hint = "; a command does not belong here: the handler is what runs" if len(fields) > 6 else ""
        raise InvalidSchedule("cron", f"has {len(fields)} fields, must have 5 or 6: {CRON_FIELDS_HELP}{hint}")
    return " ".join(fields).upper()
