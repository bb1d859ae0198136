"""When a cron entry is due: expressions, time zones and clock changes.

    Timetable("30 2 * * *", "Europe/Paris").after(moment) --> the next tick, a moment in UTC
    Timetable(...).due(first, now, most)                  --> the ticks to fire now, and the next one

    five fields   minute hour day-of-month month day-of-week
    six fields    a second before them
    also          names (MON, JAN), ranges, lists, */15, L and LW (last day, last weekday), 1#2, 5L
    in crontabs   @daily and similar words, CRON_TZ=Europe/Paris before the fields, ? for * (read_line)

An entry for only some hours (`30 2 * * *`) follows the local clock: each of its times comes once a day. In spring, some
local times do not exist. Such a tick comes at the clock change itself (02:30 in Paris: at 03:00), and several of them
become one. In autumn, some local times come twice. Then the tick is at the first of them.

An entry for every hour (`*/15 * * * *`) follows elapsed time. It skips local times that do not exist, and fires again
in the hour that is repeated.

Always true: ticks are whole seconds in UTC. They do not depend on where a search starts: for any moment between two
ticks, `after` returns the later one. A search is bounded, however long ago the last one was.

Elsewhere: parsing (cronsim); zones (zoneinfo, tzdata); entries of handlers (handler.py); who fires them
(parent/maintenance/cron.py).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import islice
from typing import Any, Final, Literal, NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from supervisor.errors import InvalidSchedule

__all__ = ["MAX_MISSED", "Cron", "CronEntry", "Due", "Timetable", "check_missed", "check_zone", "read_line"]

MAX_MISSED: Final = 1000
MAX_EXPRESSION_BYTES: Final = 200
SKIP_AFTER_S: Final = 60.0
"""With missed="skip", a tick is not fired if it is later than this."""

_FORM: Final = "minute hour day month weekday, optionally a second before them"
_HOURS: Final = 24
_MOST_COUNTED: Final = 10_000
_EPOCH: Final = datetime(2001, 1, 1)  # noqa: DTZ001 - only for parsing
_NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_ZONE_BEFORE: Final = re.compile(r"""\s*(?:CRON_TZ|TZ)\s*=\s*(["']?)([^\s"']+)\1\s+(.*)""", re.DOTALL)
_SECOND: Final = timedelta(seconds=1)
_DAY: Final = timedelta(days=1)


class _Default(str):
    """A default that can be told from the same text as an argument."""


_NO_ZONE: Final = _Default("UTC")


@dataclass(frozen=True, slots=True)
class Cron:
    """One of several cron entries of a handler: `cron=[Cron("0 3 * * *", name="night"), Cron(...)]`.

    The entry is called KIND:NAME, and its jobs have that in the header `schedule`. Ticks follow the database's clock,
    and are never early. A new entry has no missed ticks. A tick that adds no job because of a unique key is logged as
    `schedule.held`, and counts as skipped. Beyond 10,000 missed ticks, that count is a lower bound.

    Any supervisor fires any entry, if some supervisor has reported the handler within SUPERVISOR_LEASE_S. So the entry
    of a removed handler does not fire once more after all supervisors were down. During a deploy the newest definition
    wins. One that no supervisor has had for 15 minutes counts as the newest when it returns.

    Args:
        expression: Five fields, or six with a second before them. A line of a crontab works too.
        tz: The name of its time zone.
        missed: How many ticks are fired later if they were not fired in time: "skip" for none that is over 60 s late,
            "once" for one, or a number up to 1,000. The newest ones are fired. See docs/cron.md.
        payload: The arguments of its jobs.
        name: Its name within the handler. Never change it, because the settings of operators belong to this name.

    Raises:
        InvalidSchedule: with the field that cannot be used.
    """

    expression: str
    tz: str = field(default=_NO_ZONE, kw_only=True)
    missed: Literal["skip", "once"] | int = field(default="once", kw_only=True)
    payload: Mapping[str, Any] | None = field(default=None, kw_only=True, repr=False)
    name: str | None = field(default=None, kw_only=True)
    names_zone: bool = field(init=False, repr=False, compare=False)
    """Whether the zone was given, and is not UTC only by default."""

    def __post_init__(self) -> None:
        expression, zone = read_line(self.expression, None if self.tz == "UTC" else self.tz)
        object.__setattr__(self, "expression", expression)
        object.__setattr__(self, "names_zone", zone is not None or self.tz is not _NO_ZONE)
        object.__setattr__(self, "tz", zone or "UTC")
        Timetable(self.expression, self.tz)
        check_missed(self.missed)


class CronEntry(NamedTuple):
    """A cron entry as a handler defines it, ready to be stored."""

    name: str  # the kind, or kind:name
    kind: str
    cron: str
    tz: str
    missed: int
    payload: str  # JSON text
    queue: str
    priority: int
    max_attempts: int
    max_crashes: int
    unique_key: str | None
    options: str = "{}"  # JSON text: further options of its jobs, as enqueue_many takes them


class Due(NamedTuple):
    """Which ticks of an entry are due.

    Attributes:
        fire: The ticks to fire, oldest first.
        skipped: How many ticks were due and are not fired. If `exact` is false, there may be more.
        next: The first tick that is not due yet; None if there is none within fifty years.
        exact: Whether all missed ticks were counted.
    """

    fire: tuple[datetime, ...]
    skipped: int
    next: datetime | None
    exact: bool = True


class Timetable:
    """The ticks of one expression in one time zone.

    Raises:
        InvalidSchedule: with `cron` or `tz` as the field.
    """

    def __init__(self, expression: str, zone: str = "UTC") -> None:
        self.expression = _checked(expression)
        self._zone: tzinfo = check_zone(zone)
        self._six = self.expression if len(self.expression.split()) == 6 else f"0 {self.expression}"
        try:
            parsed = CronSim(self._six, _EPOCH)
            self._by_wall = len(parsed.hours) < _HOURS
            next(parsed)
        except (CronSimError, ValueError, AssertionError, RecursionError) as error:
            problem = str(error).lower() or "cannot be read"
            raise InvalidSchedule("cron", f"is not a cron expression: {problem} ({_FORM})") from None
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
        walk = self._by_the_wall if self._by_wall else self._by_elapsed_time
        try:
            yield from walk(moment.astimezone(UTC))
        except OverflowError:
            return  # after the year 9999

    def _by_the_wall(self, last: datetime) -> Iterator[datetime]:
        for wall in CronSim(self._six, _plain(last.astimezone(self._zone))):
            tick = self._moment(wall)
            if tick > last:
                last = tick
                yield tick

    def _by_elapsed_time(self, last: datetime) -> Iterator[datetime]:
        """Yield ticks by elapsed time.

        Between two clock changes, local times differ from UTC by a fixed offset. So this goes from one change to the
        next.
        """
        offset: timedelta | None = self._offset(last)
        while offset is not None:
            here, offset = offset, None
            for wall in CronSim(self._six, _plain(last + here)):
                tick = wall.replace(tzinfo=UTC) - here
                if tick - last > 2 * _DAY:
                    # The offset may have changed twice in so long a gap. No tick is in it: go on a day before its end.
                    last = tick - _DAY
                    offset = self._offset(last)
                    break
                if self._offset(tick) != here:
                    change = self._change(last, tick)
                    last, offset = change - _SECOND, self._offset(change)
                    break
                last = tick
                yield tick

    def due(self, first: datetime, now: datetime, most: int) -> Due:
        """Return which ticks from *first*, which is a tick itself, to *now* must be fired: the newest *most* of them.

        Args:
            most: With 0, a tick is fired only if it is at most SKIP_AFTER_S late.
        """
        if first > now:
            return Due((), 0, first)
        keep = max(1, most)
        newest: list[datetime] = []
        count, following, exact = 0, None, True
        for tick in self.ticks(first - _SECOND):
            if tick > now:
                following = tick
                break
            count += 1
            newest.append(tick)
            if count == _MOST_COUNTED:
                exact = False
                break
            if len(newest) > 2 * keep:
                del newest[:-keep]
        if not exact:
            newest, following = self._newest(now, keep)
        newest = newest[-keep:]
        if most == 0:
            newest = [tick for tick in newest if (now - tick).total_seconds() <= SKIP_AFTER_S]
        return Due(tuple(newest), count - len(newest), following, exact)

    def _newest(self, now: datetime, keep: int) -> tuple[list[datetime], datetime | None]:
        """Return the newest *keep* ticks until *now*, and the one after. There must be many more than *keep*."""
        back = timedelta(seconds=keep)
        while True:
            found: list[datetime] = []
            for tick in self.ticks(now - back):
                if tick > now:
                    if len(found) >= keep:
                        return found[-keep:], tick
                    break
                found.append(tick)
            back *= 2

    def _moment(self, wall: datetime) -> datetime:
        """Return when the local clock first shows *wall*, or would have shown it."""
        first = wall.replace(tzinfo=self._zone, fold=0)
        moment = first.astimezone(UTC)
        if moment.astimezone(self._zone).replace(tzinfo=None) == wall:
            return moment
        # This local time does not exist. With fold=1 the later offset applies, which gives a moment before the change.
        return self._change(wall.replace(tzinfo=self._zone, fold=1).astimezone(UTC), moment)

    def _change(self, early: datetime, late: datetime) -> datetime:
        """Return the first second whose offset differs from that of *early*. At *late* it must differ already."""
        early, before = early.replace(microsecond=0), self._offset(early)
        while late - early > _SECOND:
            middle = early + (late - early) // (2 * _SECOND) * _SECOND
            if self._offset(middle) == before:
                early = middle
            else:
                late = middle
        return late

    def _offset(self, moment: datetime) -> timedelta:
        return moment.astimezone(self._zone).utcoffset() or timedelta()


def _plain(moment: datetime) -> datetime:
    return moment.replace(tzinfo=None, fold=0)


def read_line(line: Any, zone: str | None = None) -> tuple[Any, str | None]:
    """Read *line* as crontabs have it, and return its expression and time zone. *zone* is a zone that was given
    separately.

    Raises:
        InvalidSchedule: it names no times, or another zone than *zone*.
    """
    if not isinstance(line, str):
        return line, zone  # Timetable refuses it
    found = _ZONE_BEFORE.fullmatch(line)
    if found is not None:
        named, line = found[2], found[3]
        if zone is not None and zone != named:
            raise InvalidSchedule(
                "tz", f"is {zone[:60]}, but the expression begins with {named[:60]}: give one of them"
            )
        zone = named
    word = line.strip().lower()
    if word in _NICKNAMES:
        return _NICKNAMES[word], zone
    if word.startswith("@"):
        reason = "is an interval or an event, not a time" if word.startswith(("@every", "@reboot")) else "is not known"
        known = ", ".join(_NICKNAMES)
        raise InvalidSchedule("cron", f"{word.split()[0][:20]} {reason}; known are {known}, or five fields: {_FORM}")
    return re.sub(r"(?<!\S)\?(?!\S)", "*", line), zone


def check_zone(zone: object) -> tzinfo:
    """The time zone named *zone*.

    Raises:
        InvalidSchedule: it is unknown here; the field is `tz`.
    """
    if not isinstance(zone, str):
        raise InvalidSchedule("tz", f"must be the name of a time zone, not {type(zone).__name__}")
    if zone == "UTC":
        return UTC
    try:
        if zone != "localtime":  # this is another zone on each machine
            return ZoneInfo(zone)
    except (KeyError, ValueError, OSError):
        pass
    raise InvalidSchedule("tz", f"{zone[:60]!r} is not a known time zone (names are as in Europe/Paris)")


def check_missed(missed: object) -> int:
    """Return how many missed ticks are fired at most: 0 for "skip", 1 for "once", or the given number.

    Raises:
        InvalidSchedule: it is none of them; the field is `missed`.
    """
    if missed == "skip":
        return 0
    if missed == "once":
        return 1
    if isinstance(missed, bool) or not isinstance(missed, int) or not 1 <= missed <= MAX_MISSED:
        found = missed if isinstance(missed, int) else type(missed).__name__
        raise InvalidSchedule("missed", f'must be "skip", "once" or a number from 1 to {MAX_MISSED}, not {found}')
    return missed


def _checked(expression: object) -> str:
    if not isinstance(expression, str):
        raise InvalidSchedule("cron", f"must be a cron expression, not {type(expression).__name__}")
    if len(expression.encode("utf-8", "replace")) > MAX_EXPRESSION_BYTES:
        raise InvalidSchedule("cron", f"must be at most {MAX_EXPRESSION_BYTES} bytes long")
    fields = expression.split()
    if len(fields) not in (5, 6):
        hint = "; a command does not belong here: the handler is what runs" if len(fields) > 6 else ""
        raise InvalidSchedule("cron", f"has {len(fields)} fields, must have 5 or 6: {_FORM}{hint}")
    return " ".join(fields).upper()
