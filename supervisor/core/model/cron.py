"""The schedules that handlers declare (`Cron`), and the parsing of their timing options.

Elsewhere: computing scheduled times (core/features/cron/timetable.py); intervals and jitter
(core/features/cron/intervals.py); enqueueing the jobs (core/features/cron/parent.py).
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final, Literal, NamedTuple

from supervisor.core.features.cron.intervals import check_jitter, interval_text
from supervisor.core.features.cron.pitfalls import year_field_warning
from supervisor.core.features.cron.timetable import CRON_FIELDS_HELP, Timetable, misleading_step
from supervisor.errors import InvalidSchedule

MAX_MISSED: Final = 1000
_NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
# In the last field. A range must go upwards, so Sunday is stored as 7 there (`stored_cron` in SQL does the same).
_RANGE_TO_SUNDAY: Final = re.compile(r"(?<=[\s,])(MON|TUE|WED|THU|FRI|SAT|[1-6])-(?:SUN|0)(?=(?:[,/]\S*)?\s*$)", re.I)
_ZONE_PREFIX: Final = re.compile(r"""\s*(?:CRON_TZ|TZ)\s*=\s*(["']?)([^\s"']+)\1\s+(.*)""", re.DOTALL)


class _Default(str):
    """Marks a default value, to distinguish it from an equal string that the caller passed."""


_NO_ZONE: Final = _Default("UTC")


@dataclass(frozen=True, slots=True)
class Cron:
    """A schedule on which a handler's jobs are enqueued.

    For a single schedule, `@handler(cron="0 3 * * *")` is enough. Use `Cron` to give one handler several named
    schedules:

        @handler("report", cron=[Cron("0 3 * * *", name="night"), Cron("0 12 * * *", name="noon")])
        def report() -> None: ...

    The schedule's full name is `KIND:NAME`, and its jobs carry that name in the `schedule` header. Scheduled times
    follow the database's clock, and a job is never enqueued early. A new schedule starts with no missed runs. If a run
    is not enqueued because its unique key is in use, it is logged as `schedule.held` and counted as skipped. Above
    10,000 missed runs, the count of skipped runs is a lower bound. See docs/cron.md.

    **Deploys.** Any supervisor can enqueue a schedule's jobs, provided that some supervisor has reported having the
    handler within the last `SUPERVISOR_LEASE_S`. So if you remove a handler while all supervisors are stopped, its
    schedule does not fire again. When supervisors have different definitions of a schedule, the newest wins. A
    definition that no supervisor has had for 15 minutes counts as new if it is deployed again.

    Args:
        expression: A cron expression with five fields, or six with the second first. Crontab forms such as `@daily`
            also work. A step that exceeds its field's range (`*/90`) or a trailing year field is rejected.
        every: A fixed interval to use instead of `expression`, as whole seconds or a `timedelta`, up to 366 days. Jobs
            run at multiples of the interval since 1970 in UTC, so `tz` has no effect and causes a warning.
        jitter: Delay the jobs by up to this long, to spread out schedules that fire at the same time. The delay is
            derived from the schedule's name, so its jobs stay evenly spaced. Each job is still enqueued at the
            scheduled time. If the jobs have a unique key, keep the jitter shorter than the time between two runs.
        tz: The time zone of `expression`, such as `"Europe/Paris"`.
        missed: What to do about missed runs, for example after downtime. `"once"` enqueues one job for the latest
            missed run. `"skip"` drops any run that is more than 60 seconds late. A number, up to 1,000, enqueues at
            most that many of the latest missed runs.
        payload: The arguments for the scheduled jobs.
        name: The schedule's name, unique within the handler. Do not change it, because operators' settings for the
            schedule are stored under this name.

    Raises:
        InvalidSchedule: An argument is invalid. The exception's `field` says which.
    """

    expression: str = ""
    tz: str = field(default=_NO_ZONE, kw_only=True)
    missed: Literal["skip", "once"] | int = field(default="once", kw_only=True)
    payload: Mapping[str, Any] | None = field(default=None, kw_only=True, repr=False)
    name: str | None = field(default=None, kw_only=True)
    every: timedelta | float | None = field(default=None, kw_only=True)
    jitter: timedelta | float | None = field(default=None, kw_only=True)
    names_zone: bool = field(init=False, repr=False, compare=False)
    """Whether the time zone was given explicitly."""
    # The expression as it was given. `Handler` emits the warnings about it, because only it knows the schedule's name.
    _typed: str = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        original = self.expression
        expression, zone = read_timing(original, self.every, None if self.tz == "UTC" else self.tz)
        object.__setattr__(self, "expression", expression)
        object.__setattr__(self, "names_zone", zone is not None or self.tz is not _NO_ZONE)
        object.__setattr__(self, "tz", zone or "UTC")
        Timetable(self.expression, self.tz)
        check_missed(self.missed)
        check_jitter(self.jitter)
        object.__setattr__(self, "_typed", original)
        if (reason := year_field_warning(original) or misleading_step(expression)) is not None:
            raise InvalidSchedule("cron", f"{original!r} {reason}")


class CronEntry(NamedTuple):
    """A handler's schedule in the form that is stored."""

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
    jitter: float = 0.0


def read_timing(cron: str | None, every: object, zone: str | None) -> tuple[str, str | None]:
    """Return the stored expression and time zone for a schedule with *cron* or *every*. Raises InvalidSchedule."""
    if every is None:
        if cron is None:
            raise InvalidSchedule("cron", "or every must be given")
        return read_line(cron, zone)
    text = interval_text(every)
    if cron and cron != text:
        raise InvalidSchedule("every", "and cron exclude each other: give one of them")
    return text, zone


def read_line(line: Any, zone: str | None = None) -> tuple[Any, str | None]:
    """Parse a crontab *line* into its expression and time zone. *zone* is the separately given zone, if any.

    Raises:
        InvalidSchedule: The line has an unsupported `@` shortcut, or a zone that conflicts with *zone*.
    """
    if not isinstance(line, str):
        return line, zone  # Timetable rejects it
    line = re.sub(r"[^\S\0-\x7f]", " ", line)  # such as a no-break space, which the database would not split at
    match = _ZONE_PREFIX.fullmatch(line)
    if match is not None:
        line_zone, line = match[2], match[3]
        if zone is not None and zone != line_zone:
            raise InvalidSchedule(
                "tz", f"is {zone[:60]}, but the expression begins with {line_zone[:60]}: give one of them"
            )
        zone = line_zone
    nickname = line.strip().lower()
    if nickname in _NICKNAMES:
        return _NICKNAMES[nickname], zone
    if nickname.startswith("@"):
        reason = (
            "is an interval or an event, not a time" if nickname.startswith(("@every", "@reboot")) else "is not known"
        )
        reason += ": use the option every" if nickname.startswith("@every") else ""
        nicknames = ", ".join(_NICKNAMES)
        raise InvalidSchedule(
            "cron", f"{nickname.split()[0][:20]} {reason}; known are {nicknames}, or five fields: {CRON_FIELDS_HELP}"
        )
    return _RANGE_TO_SUNDAY.sub(r"\1-7", re.sub(r"(?<!\S)\?(?!\S)", "*", line)), zone


def check_missed(missed: object) -> int:
    """Return the maximum number of missed runs to enqueue: 0 for "skip", 1 for "once", or the given number.

    Raises:
        InvalidSchedule: *missed* has any other value.
    """
    if missed == "skip":
        return 0
    if missed == "once":
        return 1
    if isinstance(missed, bool) or not isinstance(missed, int) or not 1 <= missed <= MAX_MISSED:
        actual = missed if isinstance(missed, int) else type(missed).__name__
        raise InvalidSchedule("missed", f'must be "skip", "once" or a number from 1 to {MAX_MISSED}, not {actual}')
    return missed
