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

from supervisor.dashboard import actions, parameters
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages.schedules import describe_schedule, list_position
from supervisor.dashboard.render import Page
from supervisor.dashboard.schedule_timing import change_timing, require_schedule
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.features.cron.pitfalls import pitfalls


def name_of(params: Mapping[str, str]) -> str:
    """The schedule that an address names. Raises RequestRefused."""
    if (name := parameters.text(params, "name", exact=True)) is None:
        raise RequestRefused(400, "No schedule was chosen.")
    return name


def needs_preview(fields: Mapping[str, str]) -> bool:
    """Whether a form asks for a preview, or has other values than its preview had."""
    return bool(fields.get("ask")) and fields.get("previewed") != _digest(fields)


async def page(
    answers: SharedAnswers,
    params: Mapping[str, str],
    fields: Mapping[str, str] | None = None,
    *,
    preview: Mapping[str, Any] | None = None,
    refusal: RequestRefused | None = None,
) -> Page:
    """The page, with the *fields* that the operator has sent, and their *preview* or *refusal*."""
    schedule = await answers.pool.run_read_only(require_schedule, name_of(params))
    typed = fields if fields and fields.get("order") == "set" else {}
    context = {
        "position": list_position(params),
        "cron": typed.get("cron", schedule.cron),
        "tz": typed.get("tz", schedule.tz),
        "previewed": _digest(fields or {}),
        "refused": refusal and refusal.detail,
    }
    data = {"schedule": describe_schedule(schedule), "preview": preview}
    return Page("schedule.html", "Schedule", data, context, status=refusal.status_code if refusal else 200)


async def preview_page(answers: SharedAnswers, params: Mapping[str, str], fields: Mapping[str, str]) -> Page:
    """The page with what the form would change. Raises RequestRefused if it would be refused."""
    change = await answers.pool.run_and_commit(change_timing, name_of(params), fields, actions.actor(), is_preview=True)
    schedule, line = change.schedule, fields.get("cron") if fields["order"] == "set" else None
    preview = {
        "order": fields["order"],
        "changes": change.changed,
        "schedule": describe_schedule(schedule),
        "drops_run_at": change.dropped,
        "warnings": list(pitfalls(line, schedule.cron, schedule.tz)),
    }
    return await page(answers, params, fields, preview=preview)


def _digest(fields: Mapping[str, str]) -> str:
    values = [fields.get(name, "") for name in ("cron", "tz")] if fields.get("order") == "set" else []
    return hashlib.sha256(json.dumps([fields.get("order"), *values]).encode()).hexdigest()
