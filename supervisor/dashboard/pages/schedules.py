"""The page Schedules: the cron entries with their current settings, their next runs and the last one.

Parameters of the address: q (text in the names, in any case), prefix (of the names), after (the last name of the page
before).

Always true: the next runs are computed by the same code, and from the same row, as the supervisors use. Except in a
search, a page reads only its own rows.
"""

from collections.abc import Mapping
from typing import Any, Final

from supervisor.core.db.queries import status as status_sql
from supervisor.core.features.cron import listing
from supervisor.core.features.cron.api import format_missed, next_runs
from supervisor.core.features.cron.queries import Schedule
from supervisor.dashboard import parameters
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

MAX_SHOWN: Final = 200
NEXT_RUNS_SHOWN: Final = 3


def list_position(params: Mapping[str, str]) -> dict[str, str | None]:
    """The parameters that choose a page of the list. Spaces count, because a name may have them."""
    return {name: parameters.text(params, name, exact=True) for name in ("q", "prefix", "after")}


async def page(answers: SharedAnswers, params: Mapping[str, str], *, is_exact: bool = False) -> Page:
    """One page of the entries by name, with its retired ones last.

    If a search finds nothing, the spaces around its text are dropped, unless it *is_exact*.
    """
    position = list_position(params)
    data = await answers.read_cached(f"schedules {position!r}", 1.0, lambda: _load_data(answers, position))
    stripped = {name: text.strip() for name in ("q", "prefix") if (text := position[name]) and text != text.strip()}
    if stripped and not (is_exact or data["schedules"]):
        return await page(answers, {**params, **stripped})
    return Page("schedules.html", "Schedules", data, refresh_s=5.0)


async def _load_data(answers: SharedAnswers, position: Mapping[str, str | None]) -> dict[str, Any]:
    text, prefix, after = (position[name] or "" for name in ("q", "prefix", "after"))
    found = await answers.pool.run_read_only(listing.read_page, prefix=prefix, text=text, after=after, size=MAX_SHOWN)
    is_off = status_sql.schedules_are_off(await answers.pool.run_read_only(status_sql.parents))
    schedules = sorted(found.schedules, key=lambda schedule: schedule.retired_at is not None)
    return {
        "schedules": [describe_schedule(schedule) for schedule in schedules],
        "left_out": 0 if found.next is None else None,
        "filter": position,
        "previous": found.previous,
        "next": found.next,
        **({"fire_schedules": False} if is_off else {}),  # as in `schedules list --json`
    }


def describe_schedule(schedule: Schedule) -> dict[str, Any]:
    """A schedule with its next runs."""
    fields = {name: value for name, value in schedule._asdict().items() if name != "now"}
    runs = next_runs(schedule, NEXT_RUNS_SHOWN)
    return {
        **fields,
        "state": schedule.state,
        "overdue_s": schedule.overdue_s,
        "missed": format_missed(schedule.missed),
        "defined_missed": format_missed(schedule.defined_missed),
        "next_runs": runs,
        "next_words": [f"{run:%Y-%m-%d %H:%M:%S %z}" for run in runs],
    }
