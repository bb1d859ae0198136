"""Check of cron entries: whether the next time of each can be computed here, and whether a supervisor fires it."""

import shlex
from collections.abc import Iterable

from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, note, ok, problem, warning
from supervisor.errors import InvalidSchedule
from supervisor.features.cron.pitfalls import pitfalls
from supervisor.features.cron.timetable import Timetable, misleading_step
from supervisor.runtime.formatting import count, counted, length

_MOST_NAMES = 5
_BEAT_FAILING_S = 30.0  # a single failure is reported for less


async def schedules(context: Context) -> Iterable[Verdict]:
    """Finds entries that are overdue, that have no next time, or that no running supervisor defines."""
    entries = await context.db.schedules()
    live = [entry for entry in entries if entry.retired_at is None]
    found = await _of_celery_beat(context)
    late = [entry for entry in live if entry.overdue_s > context.limits.waited_s and entry.state == "open"]
    if late:
        longest = max(entry.overdue_s for entry in late)
        found.append(
            problem(
                f"{_named(entry.name for entry in late)} should have fired; the oldest was due {length(longest)} ago",
                "start a supervisor: `supervisor run`; if one runs, its log says why it cannot reach the database",
            )
        )
    misleading: dict[str, list[str]] = {}
    doubtful: dict[str, list[str]] = {}
    with_year = await context.db.schedules_with_year()
    for entry in live:
        if entry.problem is not None:
            found.append(
                problem(
                    f"{entry.name} is never due: {entry.problem}",
                    f"see `supervisor schedules list`; correct it with "
                    f"`supervisor schedules set {shlex.quote(entry.name)}`, or go "
                    f"back to its handler's definition with `supervisor schedules unset {shlex.quote(entry.name)}`",
                )
            )
            continue
        try:
            Timetable(entry.cron, entry.tz)
        except InvalidSchedule as error:
            found.append(
                warning(
                    f"this machine cannot compute when {entry.name} is due: {error.field}: {error.reason}",
                    "install time zone data here: `pip install --upgrade tzdata`",
                )
            )
        else:
            year = with_year.get(entry.name) if entry.cron.split()[5:] == ["*"] else None  # else an operator has set it
            if (reason := year or misleading_step(entry.cron)) is not None:
                misleading.setdefault(reason, []).append(entry.name)
            for pitfall in pitfalls(None, entry.cron, entry.tz):
                doubtful.setdefault(pitfall, []).append(entry.name)
    found += [
        warning(
            f"the expression of {_named(names)} {reason}",
            "correct it where it is declared or added; `supervisor schedules list --runs 3` shows when it fires now",
        )
        for reason, names in misleading.items()
    ]
    found += [
        note(f"{_named(names)}: {pitfall}", "`supervisor schedules list --runs 3` shows when it fires")
        for pitfall, names in doubtful.items()
    ]
    retired = [entry.name for entry in entries if entry.retired_at is not None]
    if retired:
        found.append(
            note(
                f"{_named(retired)} is retired: no running supervisor has its handler",
                "if you did not remove the handler, start a supervisor that has it",
            )
        )
    if not found:
        found.append(ok(f"{counted(len(live), 'schedule', 'schedules')}, none overdue"))
    return found


async def _of_celery_beat(context: Context) -> list[Verdict]:
    """Celery's schedules are no cron entries. Each supervisor reports whether its beat works."""
    found = []
    for supervisor in await context.db.supervisors():
        if supervisor.beat_problem is not None:
            why, seconds = supervisor.beat_problem
            found.append(
                (problem if seconds > _BEAT_FAILING_S else warning)(
                    f"Celery's beat in supervisor {supervisor.name} on {supervisor.host} "
                    f"has not worked for {length(seconds)}: {why}",
                    "see the events celery.beat_* and companion.exited in the log of that supervisor",
                )
            )
    return found


def _named(names: Iterable[str]) -> str:
    """The first names, and the number of the others."""
    listed = list(names)
    more = f" and {count(len(listed) - _MOST_NAMES)} more" if len(listed) > _MOST_NAMES else ""
    return ", ".join(listed[:_MOST_NAMES]) + more
