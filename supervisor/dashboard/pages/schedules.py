"""The page Schedules: the cron entries with their current settings, their next runs and the last one.

Always true: the next runs are computed by the same code, and from the same row, as the supervisors use.
"""

from typing import Any, Final

from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.features.cron import queries as schedules_sql
from supervisor.features.cron.api import missed_word, next_runs
from supervisor.features.cron.queries import Schedule

MOST_SHOWN: Final = 200
RUNS: Final = 3


async def page(answers: SharedAnswers) -> Page:
    """The page with all entries, the retired ones last."""
    data = await answers.shared("schedules", 1.0, lambda: _gather(answers))
    return Page("schedules.html", "Schedules", data, refresh_s=5.0)


async def _gather(answers: SharedAnswers) -> dict[str, Any]:
    found = await answers.pool.look(schedules_sql.listed, most=MOST_SHOWN + 1)
    left_out = 0
    if len(found) > MOST_SHOWN:
        left_out = sum((await answers.pool.look(schedules_sql.counts_sync, late_s=0.0))[:4]) - MOST_SHOWN
    return {"schedules": [_described(schedule) for schedule in found[:MOST_SHOWN]], "left_out": left_out}


def _described(one: Schedule) -> dict[str, Any]:
    made = {name: value for name, value in one._asdict().items() if name != "now"}
    runs = next_runs(one, RUNS)
    return {
        **made,
        "state": one.state,
        "overdue_s": one.overdue_s,
        "missed": missed_word(one.missed),
        "defined_missed": missed_word(one.defined_missed),
        "next_runs": runs,
        "next_words": [f"{run:%Y-%m-%d %H:%M:%S %z}" for run in runs],
    }
