"""The page that backfills one schedule.

    form --Preview--> the times, and what happens to each --Enqueue--> back to the list

Parameters of the address: name, and those of the list to go back to (schedules.py).

Always true: the button carries the times of its preview, and no other time gets a job. After an edit, the form shows
another preview.

Elsewhere: the backfill itself (core/features/cron/backfill.py).
"""

import hashlib
import json
from collections.abc import Mapping

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.schema.constants import MAX_BACKFILL_TICKS
from supervisor.core.features.cron.backfill import Backfill, BackfillRun, backfill_schedule, enqueue_previewed
from supervisor.core.features.cron.backfill_notes import notes_on, outcome_of, summary_of
from supervisor.dashboard import labels, parameters, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.form_records import ID_FIELD
from supervisor.dashboard.pages.schedule import name_of
from supervisor.dashboard.pages.schedules import describe_schedule, list_position
from supervisor.dashboard.render import Page
from supervisor.dashboard.schedule_timing import require_schedule
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, AppliedChange, Submission
from supervisor.errors import InvalidSchedule

_COMMAND = "backfill_schedule"


async def page(
    answers: SharedAnswers,
    params: Mapping[str, str],
    fields: Mapping[str, str] | None = None,
    preview: Backfill | None = None,
) -> Page:
    """The page, with the *fields* that the operator has sent, and their *preview*."""
    schedule = describe_schedule(await answers.pool.run_read_only(require_schedule, name_of(params)))
    fields = fields or {}
    context = {
        "position": list_position(params),
        "typed": fields,
        "submission": fields.get(ID_FIELD),
        "limit": MAX_BACKFILL_TICKS,
    }
    described = None
    if preview is not None:
        described = {
            "runs": [
                run._asdict() | {"tick": run.tick.isoformat(" "), "outcome": outcome_of(run)} for run in preview.runs
            ],
            "new": len(preview.new_runs),
            "notes": notes_on(preview),
        }
        context["previewed"] = " ".join([_digest(fields, versions.of_timing(schedule)), *map(_tick, preview.new_runs)])
    return Page("backfill.html", "Backfill", {"schedule": schedule, "preview": described}, context)


async def preview_or_enqueue(form: Submission) -> Answer | Page:
    """Carry out *form* if it has the values of its preview. Otherwise show one. Raises RequestRefused."""
    name, fields = name_of(form.params), form.fields
    if fields.get("order") != "backfill":
        raise RequestRefused(400, "The command must be backfill.")
    first, last = parameters.text(fields, "first") or "", parameters.text(fields, "last")
    digest, _, ticks = fields.get("previewed", "").partition(" ")

    def preview(conn: Conn, schema: str) -> Backfill:
        form.require_shown(versions.of_timing(describe_schedule(require_schedule(conn, schema, name))))
        return backfill_schedule(conn, name, first, last, dry_run=True, by=form.author, schema=schema)

    def enqueue(conn: Conn, schema: str) -> Answer:
        planned = preview(conn, schema)
        if fields.get("ask"):
            shown = set(ticks.split())
            planned = planned._replace(runs=[run for run in planned.runs if run.known_as or _tick(run) in shown])
        return _answer(PsycopgAdapter(conn).run(enqueue_previewed(schema, planned, form.author)))

    try:
        if not fields.get("ask") or digest == _digest(fields, form.shown):
            return await form.commit("schedule", enqueue)
        previewed = await page(form.answers, form.params, fields, await form.answers.pool.run_read_only(preview))
    except InvalidSchedule as error:
        raise RequestRefused(400, f"Nothing was enqueued. {labels.problem(error)}") from None
    form.require_shown(versions.of_timing(previewed.data["schedule"]))  # the button carries this version
    return previewed


def _answer(result: Backfill) -> Answer:
    summary, new = summary_of(result), result.new_runs
    change = None
    if new:
        values = {"runs": len(new), "first": new[0].tick.isoformat(), "last": new[-1].tick.isoformat()}
        change = AppliedChange(_COMMAND, "schedule", [result.schedule], values)
    numbers = {"done": len(new), "known": len(result.runs) - len(new)}
    return Answer(_COMMAND, f"{summary[0].upper()}{summary[1:]}.", bool(new), numbers, change)


def _tick(run: BackfillRun) -> str:
    return f"{run.tick.timestamp():.0f}"


def _digest(fields: Mapping[str, str], timing: versions.Facts) -> str:
    values = [fields.get("first", ""), fields.get("last", ""), timing]
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()
