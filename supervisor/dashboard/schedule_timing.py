"""Overrides or resets the timing of a schedule, as `schedules set` and `schedules unset` do.

The fields of the form are `cron` (an expression, or an interval such as "every 90m") and `tz`. An empty one changes
nothing.

Always true: a preview makes the same change and rolls it back, so it is refused for the same reasons. Only a value that
differs from the current one is overridden, so a deploy can still change the other.

Elsewhere: the form (pages/schedule.py); the commands (core/features/cron/api.py).
"""

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.features.cron import listing
from supervisor.core.features.cron.api import set_schedule, unset_schedule
from supervisor.core.features.cron.queries import Schedule
from supervisor.core.features.cron.timetable import Timetable
from supervisor.core.model.cron import read_timing
from supervisor.core.runtime.durations import parse_seconds, parse_with_units
from supervisor.dashboard import labels, parameters
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.errors import InvalidSchedule

TIMING_COMMANDS: Final = ("set", "unset")


class TimingChange(NamedTuple):
    """A schedule after a command. *dropped* is the first run that was due but not enqueued, and now never will be."""

    schedule: Schedule
    changed: bool
    dropped: datetime | None


def require_schedule(conn: Conn, schema: str, name: str) -> Schedule:
    """The schedule *name*. Raises RequestRefused if there is none."""
    if (schedule := listing.read_one(conn, schema, name)) is None:
        raise RequestRefused(404, f"No schedule is called {name!r}.")
    return schedule


def change_timing(
    conn: Conn, schema: str, name: str, fields: Mapping[str, str], author: str, *, is_preview: bool
) -> TimingChange:
    """Carry out the form for the schedule *name*. Raises RequestRefused."""
    command = parameters.command(fields, *TIMING_COMMANDS)
    with conn.transaction(force_rollback=is_preview):
        planned_from = listing.plan_from(conn, schema, name)
        before = require_schedule(conn, schema, name)
        try:
            if command == "unset":
                changed = unset_schedule(conn, name, schema=schema)
            else:
                changed = _override(conn, schema, before, fields, author)
        except InvalidSchedule as error:
            raise RequestRefused(400, f"Nothing was changed. {labels.problem(error)}") from None
        after, replanned_at = require_schedule(conn, schema, name), listing.plan_from(conn, schema, name)
    tick = _pending_tick(before, planned_from)
    # Only the command locks the row, so a supervisor may have fired the tick since the first read.
    is_unfired = (before.fired, before.skipped) == (after.fired, after.skipped)
    is_dropped = tick and replanned_at and replanned_at != planned_from and tick <= replanned_at and is_unfired
    return TimingChange(after, changed, tick if is_dropped else None)


def _override(conn: Conn, schema: str, current: Schedule, fields: Mapping[str, str], author: str) -> bool:
    """Set the values that differ from the *current* ones, and return whether there are any."""
    cron, every_s = _cron_or_interval(parameters.text(fields, "cron") or current.cron)
    expression, zone = read_timing(cron, every_s, parameters.text(fields, "tz"))
    if expression == current.cron:
        cron = every_s = None
    tz = None if zone == current.tz else zone
    if cron is None and every_s is None and tz is None:
        return False
    set_schedule(conn, current.name, cron=cron, every=every_s, tz=tz, by=author, schema=schema)
    return True


def _cron_or_interval(text: str) -> tuple[str | None, float | None]:
    word, _, length = text.partition(" ")
    if word.lower() not in ("every", "@every"):
        if not length and parse_with_units(word) is not None:
            raise InvalidSchedule("cron", f"is not a cron expression: for an interval, write every {word}")
        return text, None
    try:
        return None, parse_seconds(length.strip())
    except ValueError as error:
        raise InvalidSchedule("every", f"{length!r} {error}") from None


def _pending_tick(schedule: Schedule, planned_from: datetime | None) -> datetime | None:
    """The first tick that has not been fired. None if the schedule does not fire."""
    if schedule.paused_at or schedule.retired_at:
        return None
    if schedule.next_at is None and planned_from is not None:
        with suppress(InvalidSchedule):  # a broken schedule has no tick, and the form is there to repair it
            return Timetable(schedule.cron, schedule.tz).after(planned_from)
    return schedule.next_at
