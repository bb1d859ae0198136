"""The page of one job: its payload, its story, its log, its parent and children, and the possible commands."""

import asyncio
import time
from collections.abc import Mapping
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any, Final

from supervisor.client.signals import KEPT_S
from supervisor.control.describe import JobDescription, describe
from supervisor.control.handler_steps import HandlerStep, steps_of
from supervisor.control.signals import awaited
from supervisor.control.time_spent import Period, fine_length, summary
from supervisor.dashboard import family
from supervisor.dashboard.actions import FORCE_S, JOB_COMMANDS
from supervisor.dashboard.correction import editable
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.pages import retry
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import PATIENCE_S, SharedAnswers
from supervisor.dashboard.step_chart import StepChart
from supervisor.dashboard.time_bars import bars
from supervisor.db.connections.dashboard_pool import Conn
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import gates as gates_sql
from supervisor.db.queries import operator as operator_sql
from supervisor.db.schema.constants import TIMER_STEP
from supervisor.errors import StepTimeout, SupervisorError
from supervisor.features.forecast import queries as forecast_sql
from supervisor.features.forecast.estimate import words
from supervisor.features.job_logs import queries as logs_sql
from supervisor.features.needs import queries as needs_sql
from supervisor.features.stacks import queries as stacks_sql
from supervisor.features.stacks.api import LOOK_EVERY_S, JobStack, described
from supervisor.model.steps import CANCEL_HEADER, SKIPPED_PREFIX
from supervisor.runtime import id_ranges
from supervisor.runtime.encryption import key_of
from supervisor.runtime.tracebacks import shorten_traceback

MOST_SHOWN: Final = 256 * 1024
"""A payload or result that takes more bytes in the database is not shown."""
_MOST_TEXT: Final = 200_000
_MOST_NAMED: Final = 100
_MOST_OF_VALUE: Final = 160
_MOST_OF_ALL_VALUES: Final = 12_000
_INTERNAL: Final = "supervisor-"
_OWN_BUTTONS: Final = ("retry", "cancel", "reschedule", "release", "compensate")
_BAD: Final = frozenset({"failed", "dead", "crashed", "suspect", "cancelled"})


async def _stack(answers: SharedAnswers, job_id: int) -> JobStack | None:
    """Ask where the job is, once a second for all viewers. A late answer is on the page at its next refresh."""
    read = partial(answers.read, partial(stacks_sql.look_up, job_id=job_id))
    first = found = await read()
    if first is None:
        return None
    if first.alive:
        try:
            question = partial(answers.send, partial(stacks_sql.request, job_id=job_id))
            await answers.shared(f"stack {job_id}", 1.0, question)
        except SupervisorError as error:  # the rest of the page is right without it
            return JobStack(job_id, first.status, first.worker, None, None, (), f"Could not request the stack: {error}")
        until, fresh = time.monotonic() + PATIENCE_S, first.now - timedelta(seconds=1)
        while found is not None and (found.answered_at or fresh) <= fresh and time.monotonic() < until:
            await asyncio.sleep(LOOK_EVERY_S)
            found = await read()
    return None if found is None else described(job_id, found)


def _describe(conn: Conn, schema: str, job_id: int) -> JobDescription | None:
    """Read a job. Its steps' long values share the room that a page has for them, and so do their errors."""

    def share(among: int) -> int:
        return max(_MOST_OF_VALUE, _MOST_OF_ALL_VALUES // among)

    job = describe(conn, schema, job_id, max_bytes=MOST_SHOWN, max_steps=retry.MOST_STEPS, max_chars=_MOST_OF_VALUE)
    if job is None:
        return None
    found = job.steps
    if cut := sum(field["cut"] for field in found):
        found = operator_sql.job_steps(conn, schema, job_id, most=retry.MOST_STEPS, chars=share(cut))
    failed = [field for field in found if field["last_error"]]
    for attempt in failed:
        attempt["last_error"] = shorten_traceback(attempt["last_error"], share(len(failed)))
    return job._replace(steps=found)


def _steps_of(conn: Conn, schema: str, follow_up: int) -> list[HandlerStep]:
    """Read the steps of a compensation job, which has two for each compensation."""
    job = describe(conn, schema, follow_up, max_bytes=0, max_steps=2 * retry.MOST_STEPS, max_chars=_MOST_OF_VALUE)
    if job is None:
        return []
    return [replace(step, text=step.line) for step in steps_of({**job.row, "steps": job.steps})]


def _failing(chart: StepChart, follow_up: Mapping[str, Any] | None) -> str | None:
    """What has gone wrong with the compensation of the job, if anything."""
    if follow_up is None or follow_up["status"] == "done" or not chart.rows:
        return None
    for above, row in pairwise(chart.rows):
        if row.is_failing:
            return f"Step {above.step.title} has not been compensated."
    return "Finished steps may not have been compensated." if follow_up["finished_at"] else None


def _skipped(row: Mapping[str, Any], steps: list[dict[str, Any]]) -> str | None:
    """What the worker has noted if the last replay ended before its recorded steps."""
    notes = (step["last_error"] or "" for step in steps if row["finished_at"] is not None)
    return next((note.removeprefix(SKIPPED_PREFIX).strip() for note in notes if note.startswith(SKIPPED_PREFIX)), None)


def _caught_timeouts(row: Mapping[str, Any], steps: list[HandlerStep]) -> list[HandlerStep]:
    """The waits and steps that have timed out without making the job fail."""
    error = "" if row["status"] == "done" else row["last_error"] or ""
    kind = "sleep" if error.startswith("TimeoutError") else row["reason"]  # a sleep is the timer of a block
    waits = [step for step in steps if step.timed_out and step.kind == kind]
    fatal = max(waits, key=lambda step: step.ended_at or row["created_at"], default=None)
    slow = [step for step in steps if step.state == "failed" and step.text.startswith(f"{StepTimeout.__name__}:")]
    caught = [step for step in slow if step.text.partition("\n")[0] not in error]
    return caught + [step for step in steps if step.timed_out and step is not fatal]


async def refused(answers: SharedAnswers, job_id: int, fields: Mapping[str, str], refusal: RequestRefused) -> Page:
    """The page of this job, with a form as it was sent and the reason for its *refusal*."""
    try:
        shown = await page(answers, job_id)
    except RequestRefused:  # there is no such job
        raise refusal from None
    hints = {**shown.hints, "refused": {"fields": fields, "text": refusal.detail}, "document": f"/jobs/{job_id}.json"}
    return replace(shown, hints=hints, refresh_s=None, status=refusal.status_code)


async def page(answers: SharedAnswers, job_id: int) -> Page:
    """The page of this job. Raises RequestRefused if it does not exist."""
    await answers.report_viewer()
    job = None if job_id >= 2**63 else await answers.pool.look(_describe, job_id)
    if job is None:
        raise RequestRefused(
            404,
            f"There is no job {job_id}. It never existed, or it was deleted after SUPERVISOR_KEEP_HISTORY_DAYS (done) "
            "or SUPERVISOR_KEEP_DEAD_DAYS (dead)."
            + (" It may also belong to another database." if job_id >= id_ranges.SIZE else ""),
        )
    row, found, mailbox = job.row, job.steps, job.mailbox
    held = await answers.pool.look(dashboard_sql.holder, job_id) if row["status"] == "running" else None
    stack = await _stack(answers, job_id) if row["status"] == "running" else None
    gate = await answers.pool.look(gates_sql.of_job, job_id)
    steps = steps_of({**row, "steps": found})
    logs = await answers.pool.look(logs_sql.job_logs, job_id)
    story = job.story(datetime.now(UTC))
    of_runs = [event for event in story.steps if event.what not in ("step", "waiting", "undone")]
    ends = [event.text for event in of_runs if event.what in ("dead", "cancelled")]
    errors = [event for event in of_runs if event.error]
    linked = [child_id for step in steps for child_id in step.jobs][-_MOST_NAMED:]
    linked += [parent_id for parent_id, *_ in (gate and gate.parents) or ()]
    linked += [row[name] for name in ("parent", "follows", "follow_up") if row[name] is not None]
    tree = await answers.read(partial(family.tree, job_id=job_id)) if steps else None
    descendants = [] if tree is None else list(tree.descendants())
    linked += [member.id for member in descendants]
    names = await answers.pool.look(operator_sql.job_names, linked) if linked else {}
    reversals = await answers.pool.look(_steps_of, row["follow_up"]) if steps and row["follow_up"] in names else []
    chart = StepChart(steps, row["follow_up"], reversals, datetime.now(UTC))
    headers = row["headers"] or {}
    living = job.is_unfinished
    will_run = await answers.pool.look(forecast_sql.forecast_of, job_id) if job.can_run else None
    stuck = (
        [stuck_job for stuck_job in await answers.stuck_jobs() if stuck_job.id == job_id]
        if row["status"] == "running"
        else []
    )
    sleeps = any(
        step.waits and step.kind in ("step", "sleep") and step.name.partition("#")[0] != TIMER_STEP for step in steps
    )
    # A job that is due already would only lose its place in the queue.
    later = not row["waiting"] and row["run_at"] > datetime.now(UTC)
    can_retry = row["status"] in ("dead", "cancelled") and row["reason"] != "committed"
    asking = [step for step in steps if step.asks and can_retry]
    needs_answer = any(step.state == "no value" or row["reason"] == "in_doubt" for step in asking)
    handled = row["reason"] == "handled"
    starts = retry.starts(steps)
    caught = _caught_timeouts(row, steps)
    failed = [step for step in starts if step.state != "done" and step not in caught]
    # A handler that has acted on an error may have reversed earlier steps. Only a person knows which.
    suggested = None if handled else next(reversed(failed or starts), None)
    if suggested is not None and (suggested in caught or (suggested.kind, suggested.state) == ("jobs", "done")):
        suggested = None
    return Page(
        "job.html",
        f"Job {job_id}",
        {
            "job": row,
            "runs_on": None if held is None else held._asdict(),
            "stack": None if stack is None else asdict(stack),
            "gate": None if gate is None else gate._asdict(),
            "story": story.document(),
            "steps": [asdict(step) for step in steps],
            "signals": awaited(row, found, datetime.now(UTC)),
            "topics": list(dict.fromkeys(entry["name"] for entry in found if entry["kind"] == "message"))
            if living or row["compensation_held"]
            else [],
            "messages": [
                {"topic": message.topic, "sent_at": message.sent_at, "text": message.line} for message in mailbox.first
            ],
            "repeats": await retry.repeats(answers, job_id) if can_retry and steps else None,
            "family": asdict(tree) if tree and descendants else None,
            "workflow_fate": await answers.read(partial(family.fate, row=row)) if row["parent"] else None,
            "messages_all": mailbox.total,
            "steps_all": found[0]["steps_all"] if found else 0,
            "logs": [run._asdict() | {"lines": [line._asdict() for line in run.lines]} for run in logs],
            "forecast": None if will_run is None else will_run._asdict(),
        },
        {
            "logs": logs,
            "stack": stack,
            "most_runs": logs_sql.MOST_RUNS,
            "events": of_runs,
            "chart": chart,
            "is_family_cut": any(member.counts is None for member in descendants),
            "cancel_recorded": CANCEL_HEADER in headers,
            "caught_timeouts": caught,
            "follower": job.follower,
            "failing": _failing(chart, names.get(row["follow_up"])),
            "skipped": _skipped(row, found),
            "own_headers": {name: value for name, value in headers.items() if not name.startswith(_INTERNAL)},
            "internal_headers": {name: value for name, value in headers.items() if name.startswith(_INTERNAL)},
            "life": story.periods,
            "spent": summary(story.periods),
            "last_runs": {
                related["id"]: Period("run", related["started_at"], related["finished_at"] or datetime.now(UTC))
                for related in names.values()
                if related["started_at"] and related["status"] in ("running", "done")
            },
            "bars": bars,
            "fine_length": fine_length,
            "will_run": None if will_run is None else words(will_run, datetime.now(UTC)),
            "steps": steps,
            "asking": asking,
            "refused": None,
            "stuck": stuck[0].words if stuck else None,
            "editable": editable(row["payload"]),
            "waits": [step for step in steps if step.waits and (row["waiting"] or row["status"] == "running")],
            "names": names,
            "gathers": any(step.jobs for step in steps),
            "signals_kept_s": KEPT_S,
            "verdict": ends[-1] if ends and row["reason"] else None,
            "bad": _BAD,
            "errors_shown": bool(errors),
            "last_error": errors[-1] if errors and row["status"] != "done" else None,
            "payload_shown": row["payload"] is not None,
            "payload_key": key_of(row["payload"]),
            "result_key": key_of(row["result"]),
            "payload_kept": row["payload_bytes"] is not None,
            "most_of_value": _MOST_OF_VALUE,
            "most_text": _MOST_TEXT,
            "can_retry": can_retry,
            "plain_retry": can_retry and not handled and not needs_answer,
            "starts": starts,
            "handled": handled,
            "must_choose": handled or (bool(starts) and suggested is None),
            "suggested": suggested,
            "can_cancel": (living and row["cancel_at"] is None)
            or (row["compensation_held"] and CANCEL_HEADER not in headers),
            "can_force": row["status"] == "running",
            "can_move": row["status"] == "queued",
            "can_run_now": row["status"] == "queued" and (sleeps or later),
            "sleeps": sleeps,
            "other_commands": {
                order: kind
                for order, kind in JOB_COMMANDS.items()
                if order not in _OWN_BUTTONS
                and row["status"] in kind.statuses
                and not (kind.spares_running and row["status"] == "running")
            },
            "can_release": gate is not None and gate.holds,
            "waits_for": None if gate is None else gate.words,
            "need": await answers.pool.look(needs_sql.of_job, job_id) if row["waits_for"] == "need" else None,
            "grace_s": round(FORCE_S),
            # A result may be null, so its size decides whether it is shown.
            "result_shown": row["result_bytes"] is not None and row["result_bytes"] <= MOST_SHOWN,
        },
        refresh_s=2.0 if living else 10.0,
    )
