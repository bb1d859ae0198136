"""The page Schedules: the cron entries with their current settings, their next runs and the last one.

Always true: the next runs are computed by the same code, and from the same row, as the supervisors use.
"""

from typing import Any, Final

from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.db.queries import status as status_sql
from supervisor.features.cron import queries as schedules_sql
from supervisor.features.cron.api import format_missed, next_runs
from supervisor.features.cron.queries import Schedule

MAX_SHOWN: Final = 200
NEXT_RUNS_SHOWN: Final = 3


async def page(answers: SharedAnswers) -> Page:
    """The page with all entries, the retired ones last."""
    data = await answers.read_cached("schedules", 1.0, lambda: _load_data(answers))
    return Page("schedules.html", "Schedules", data, refresh_s=5.0)


async def _load_data(answers: SharedAnswers) -> dict[str, Any]:
    schedules = await answers.pool.run_read_only(schedules_sql.list_schedules, limit=MAX_SHOWN + 1)
    left_out = 0
    if len(schedules) > MAX_SHOWN:
        left_out = sum((await answers.pool.run_read_only(schedules_sql.counts_sync, late_s=0.0))[:4]) - MAX_SHOWN
    is_off = status_sql.schedules_are_off(await answers.pool.run_read_only(status_sql.parents))
    return {
        "schedules": [_describe_schedule(schedule) for schedule in schedules[:MAX_SHOWN]],
        "left_out": left_out,
        **({"fire_schedules": False} if is_off else {}),  # as in `schedules list --json`
    }


def _describe_schedule(schedule: Schedule) -> dict[str, Any]:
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
