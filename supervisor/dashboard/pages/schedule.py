"""The page of one schedule, with the form that changes its timing.

    form --Preview--> the next runs, and the due run that would be dropped --Save--> back to the list

Parameters of the address: name, and those of the list to go back to (schedules.py).

Always true: the form saves only the values whose preview it has shown. After an edit, it shows another.

Elsewhere: the change itself (schedule_timing.py).
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.features.cron.pitfalls import pitfalls
from supervisor.dashboard import parameters, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.form_records import ID_FIELD
from supervisor.dashboard.pages.schedules import describe_schedule, list_position
from supervisor.dashboard.render import Page
from supervisor.dashboard.schedule_timing import TimingChange, change_timing, require_schedule
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, AppliedChange, Submission


def name_of(params: Mapping[str, str]) -> str:
    """The schedule that an address names. Raises RequestRefused."""
    if (name := parameters.text(params, "name", exact=True)) is None:
        raise RequestRefused(400, "No schedule was chosen.")
    return name


async def page(
    answers: SharedAnswers,
    params: Mapping[str, str],
    fields: Mapping[str, str] | None = None,
    *,
    preview: Mapping[str, Any] | None = None,
) -> Page:
    """The page, with the *fields* that the operator has sent, and their *preview*."""
    schedule = await answers.pool.run_read_only(require_schedule, name_of(params))
    context = {
        "position": list_position(params),
        "typed": fields or {},
        "previewed": _digest(fields or {}),
        "submission": (fields or {}).get(ID_FIELD),
    }
    return Page("schedule.html", "Schedule", {"schedule": describe_schedule(schedule), "preview": preview}, context)


async def preview_or_save(form: Submission) -> Answer | Page:
    """Save *form* if it has the values of its preview. Otherwise show one. Raises RequestRefused."""
    name, fields = name_of(form.params), form.fields

    def change(conn: Conn, schema: str, *, is_preview: bool) -> TimingChange:
        form.require_shown(versions.of_timing(describe_schedule(require_schedule(conn, schema, name))))
        return change_timing(conn, schema, name, fields, form.author, is_preview=is_preview)

    if not fields.get("ask") or fields.get("previewed") == _digest(fields):
        return await form.commit(
            "schedule", lambda conn, schema: _answer(fields, change(conn, schema, is_preview=False))
        )
    schedule, changes, dropped = await form.answers.pool.run_and_commit(change, is_preview=True)
    line = fields.get("cron") if fields["order"] == "set" else None
    preview = {
        "order": fields["order"],
        "changes": changes,
        "schedule": describe_schedule(schedule),
        "drops_run_at": dropped,
        "warnings": list(pitfalls(line, schedule.cron, schedule.tz)),
    }
    previewed = await page(form.answers, form.params, fields, preview=preview)
    form.require_shown(versions.of_timing(previewed.data["schedule"]))  # the Save button carries this version
    return previewed


def _answer(fields: Mapping[str, str], change: TimingChange) -> Answer:
    command, (schedule, changed, dropped) = f"{fields['order']}_schedule", change
    if not changed:
        return Answer(command, f"The schedule {schedule.name} already had this timing.")
    did = "was given the new timing" if fields["order"] == "set" else "was reset to its own timing"
    text = f"The schedule {schedule.name} {did}: {schedule.cron} in {schedule.tz}."
    text += " Its runs that were due, but not enqueued yet, were dropped." * bool(dropped)
    values = {"cron": schedule.cron, "tz": schedule.tz, **({"dropped_run": dropped.isoformat()} if dropped else {})}
    numbers = {"done": 1, "dropped": int(bool(dropped))}
    return Answer(command, text, not dropped, numbers, AppliedChange(command, "schedule", [schedule.name], values))


def _digest(fields: Mapping[str, str]) -> str:
    values = [fields.get(name, "") for name in ("cron", "tz")] if fields.get("order") == "set" else []
    return hashlib.sha256(json.dumps([fields.get("order"), *values]).encode()).hexdigest()
