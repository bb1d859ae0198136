"""Reads schedules a page at a time, or one by its name.

Always true: only the cost of a search depends on the number of schedules.

Elsewhere: the list of all schedules (queries.py).
"""

import re
from datetime import datetime
from typing import Final, NamedTuple

from supervisor.core.db.fetch import rows_sync
from supervisor.core.features.cron.queries import Schedule, read_schedules
lazy from supervisor.core.model.connections import SyncConn

# Letters whose cases do not map one to one. \u0130 and \u0131 are the Turkish dotted and dotless i.
_IRREGULAR_CASES: Final = {
    **dict.fromkeys(("ss", "ß"), "(?:[sS]{2}|[ßẞ])"),
    **dict.fromkeys(("i", "\u0130".lower(), "\u0131"), "[iI\u0130\u0131]"),
}


class SchedulePage(NamedTuple):
    """Schedules in the order of their names, and the `after` of the adjacent pages. None means that there is none."""

    schedules: list[Schedule]
    previous: str | None
    next: str | None


def search_pattern(text: str) -> str:
    """A regular expression that finds *text* in any case, in Python and under every locale of PostgreSQL."""

    def any_case(char: str) -> str:
        forms = {form for form in (char, char.lower(), char.upper(), char.upper().lower()) if len(form) == 1}
        return f"[{''.join(sorted(forms))}]" if len(forms) > 1 else re.escape(char)

    return "".join(_IRREGULAR_CASES.get(part.lower()) or any_case(part) for part in re.findall(r"(?s)[sS]{2}|.", text))


def read_page(conn: SyncConn, schema: str, *, prefix: str, text: str, after: str, size: int) -> SchedulePage:
    """Up to *size* schedules whose names start with *prefix*, contain *text* and come after *after*, unless empty."""
    wanted = {"prefix": prefix, "pattern": search_pattern(text), "after": after}
    found = read_schedules(rows_sync(conn, schema, "schedule_page", **wanted, most=size + 1))
    previous = None
    if after:
        rows = rows_sync(conn, schema, "previous_schedule_page", **wanted, most=size)
        previous = rows[0][0] if rows else ""
    return SchedulePage(found[:size], previous, found[size - 1].name if len(found) > size else None)


def read_one(conn: SyncConn, schema: str, name: str) -> Schedule | None:
    """The schedule *name*, or None."""
    found = read_schedules(rows_sync(conn, schema, "schedule_page", prefix=name, pattern="", after="", most=1))
    return found[0] if found and found[0].name == name else None


def plan_from(conn: SyncConn, schema: str, name: str) -> datetime | None:
    """When the timing of the schedule *name* last changed. None if a supervisor has computed its next tick since."""
    rows = rows_sync(conn, schema, "schedule_plan_from", name=name)
    return rows[0][0] if rows else None
