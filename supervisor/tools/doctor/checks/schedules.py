"""Check of cron entries: whether the next time of each can be computed here, and whether a supervisor fires it."""

import shlex
from collections.abc import Iterable

from supervisor.core.db.queries.status import schedules_are_off
from supervisor.core.features.cron.pitfalls import pitfalls
from supervisor.core.features.cron.timetable import Timetable, misleading_step
from supervisor.core.runtime.formatting import count_with_noun, first_few, format_duration
from supervisor.errors import InvalidSchedule
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning

_MAX_NAMES = 5
_BEAT_FAILING_S = 30.0  # a single failure is reported for less


async def schedules(context: Context) -> Iterable[Verdict]:
    """Finds entries that are overdue, that have no next time, or that no running supervisor defines."""
    entries = await context.db.schedules()
    active_entries = [entry for entry in entries if entry.retired_at is None]
    verdicts = await _check_celery_beat(context)
    overdue_entries = [
        entry for entry in active_entries if entry.overdue_s > context.limits.waited_s and entry.state == "open"
    ]
    if schedules_are_off(await context.db.supervisors()):
        verdicts.append(
            note(
                "no supervisor fires schedules: SUPERVISOR_FIRE_SCHEDULES is off in all that are running",
                "nothing, if that is intended; otherwise turn the setting on in at least one supervisor",
            )
        )
    elif overdue_entries:
        max_overdue_s = max(entry.overdue_s for entry in overdue_entries)
        verdicts.append(
            problem(
                f"{first_few((entry.name for entry in overdue_entries), _MAX_NAMES)} should have fired; "
                f"the oldest was due {format_duration(max_overdue_s)} ago",
                "start a supervisor: `supervisor run`; if one runs, its log says why it cannot reach the database",
            )
        )
    names_by_reason: dict[str, list[str]] = {}
    names_by_pitfall: dict[str, list[str]] = {}
    for entry in active_entries:
        if entry.problem is not None:
            verdicts.append(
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
            verdicts.append(
                warning(
                    f"this machine cannot compute when {entry.name} is due: {error.field}: {error.reason}",
                    "install time zone data here: `pip install --upgrade tzdata`",
                )
            )
        else:
            if (reason := misleading_step(entry.cron)) is not None:
                names_by_reason.setdefault(reason, []).append(entry.name)
            for pitfall in pitfalls(None, entry.cron, entry.tz):
                names_by_pitfall.setdefault(pitfall, []).append(entry.name)
    verdicts += [
        warning(
            f"the expression of {first_few(names, _MAX_NAMES)} {reason}",
            "correct it where it is declared or added; `supervisor schedules list --runs 3` shows when it fires now",
        )
        for reason, names in names_by_reason.items()
    ]
    verdicts += [
        note(f"{first_few(names, _MAX_NAMES)}: {pitfall}", "`supervisor schedules list --runs 3` shows when it fires")
        for pitfall, names in names_by_pitfall.items()
    ]
    retired_names = [entry.name for entry in entries if entry.retired_at is not None]
    if retired_names:
        verdicts.append(
            note(
                f"{first_few(retired_names, _MAX_NAMES)} is retired: no running supervisor has its handler",
                "if you did not remove the handler, start a supervisor that has it",
            )
        )
    if not verdicts:
        verdicts.append(ok(f"{count_with_noun(len(active_entries), 'schedule', 'schedules')}, none overdue"))
    return verdicts


async def _check_celery_beat(context: Context) -> list[Verdict]:
    """Celery's schedules are no cron entries. Each supervisor reports whether its beat works."""
    verdicts = []
    for supervisor in await context.db.supervisors():
        if supervisor.beat_problem is not None:
            reason, seconds = supervisor.beat_problem
            verdicts.append(
                (problem if seconds > _BEAT_FAILING_S else warning)(
                    f"Celery's beat in supervisor {supervisor.name} on {supervisor.host} "
                    f"has not worked for {format_duration(seconds)}: {reason}",
                    "see the events celery.beat_* and companion.exited in the log of that supervisor",
                )
            )
    return verdicts
