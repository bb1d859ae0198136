"""The page of one job: its payload, its story, its log, its parent and children, and the possible commands."""

import asyncio
import time
from collections.abc import Mapping
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any, Final

from supervisor.core.client.signals import DEFAULT_KEEP_S
from supervisor.core.control import lost_calls
from supervisor.core.control.describe import JobDescription, describe
from supervisor.core.control.family_notices import NoticeLine, lines_of
from supervisor.core.control.handler_steps import HandlerStep, steps_of
from supervisor.core.control.signals import awaited_signals
from supervisor.core.control.story import due_time
from supervisor.core.control.time_spent import Period, format_precise_duration, totals_by_activity
from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries import gates as gates_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.schema.constants import TIMER_STEP
from supervisor.core.features.forecast import queries as forecast_sql
from supervisor.core.features.forecast.estimate import format_forecast
from supervisor.core.features.job_logs import queries as logs_sql
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.features.stacks import queries as stacks_sql
from supervisor.core.features.stacks.api import POLL_EVERY_S, JobStack, as_job_stack
from supervisor.core.model.steps import CANCEL_HEADER, SKIPPED_PREFIX
from supervisor.core.runtime import id_ranges
from supervisor.core.runtime.encryption import key_id_of
from supervisor.core.runtime.tracebacks import shorten_traceback
from supervisor.dashboard import family, versions
from supervisor.dashboard.correction import edit_form_fields
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.job_results import FORCE_GRACE_S, JOB_COMMANDS
from supervisor.dashboard.pages import retry
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SEARCH_BUDGET_S, SharedAnswers
from supervisor.dashboard.step_chart import StepChart
from supervisor.dashboard.time_bars import bars
from supervisor.errors import StepTimeout, SupervisorError

MAX_SHOWN_BYTES: Final = 256 * 1024
"""A payload or result that takes more bytes in the database is not shown."""
_MAX_JSON_CHARS: Final = 200_000
_MAX_LINKED_CHILDREN: Final = 100
_MAX_VALUE_CHARS: Final = 160
_MAX_TOTAL_VALUE_CHARS: Final = 12_000
_INTERNAL_HEADER_PREFIX: Final = "supervisor-"
_COMMANDS_WITH_OWN_BUTTON: Final = ("retry", "cancel", "reschedule", "release", "compensate")
_FAILURE_EVENTS: Final = frozenset({"failed", "dead", "crashed", "suspect", "cancelled"})


async def _stack(answers: SharedAnswers, job_id: int) -> JobStack | None:
    """Ask where the job is, once a second for all viewers. A late answer is on the page at its next refresh."""
    read = partial(answers.read, partial(stacks_sql.look_up, job_id=job_id))
    initial = latest = await read()
    if initial is None:
        return None
    if initial.alive:
        try:
            request_stack = partial(answers.run_and_commit, partial(stacks_sql.request, job_id=job_id))
            await answers.read_cached(f"stack {job_id}", 1.0, request_stack)
        except SupervisorError as error:  # the rest of the page is right without it
            return JobStack(
                job_id, initial.status, initial.worker, None, None, (), f"Could not request the stack: {error}"
            )
        deadline = time.monotonic() + SEARCH_BUDGET_S
        stale_before = initial.now - timedelta(seconds=1)
        while (
            latest is not None and (latest.answered_at or stale_before) <= stale_before and time.monotonic() < deadline
        ):
            await asyncio.sleep(POLL_EVERY_S)
            latest = await read()
    return None if latest is None else as_job_stack(job_id, latest)


def _describe(conn: Conn, schema: str, job_id: int) -> JobDescription | None:
    """Read a job. Its steps' long values share the room that a page has for them, and so do their errors."""

    def chars_per_value(value_count: int) -> int:
        return max(_MAX_VALUE_CHARS, _MAX_TOTAL_VALUE_CHARS // value_count)

    job = describe(
        conn, schema, job_id, max_bytes=MAX_SHOWN_BYTES, max_steps=retry.MAX_STEPS, max_chars=_MAX_VALUE_CHARS
    )
    if job is None:
        return None
    steps = job.steps
    if truncated_count := sum(step["cut"] for step in steps):
        steps = operator_sql.job_steps(
            conn, schema, job_id, limit=retry.MAX_STEPS, chars=chars_per_value(truncated_count)
        )
    failed = [step for step in steps if step["last_error"]]
    for failed_step in failed:
        failed_step["last_error"] = shorten_traceback(failed_step["last_error"], chars_per_value(len(failed)))
    return job._replace(steps=steps)


def _compensation_steps(conn: Conn, schema: str, when_dead: int) -> tuple[list[HandlerStep], list[NoticeLine]]:
    """Read the steps of a compensation job, which has two for each compensation, and their notices."""
    job = describe(conn, schema, when_dead, max_bytes=0, max_steps=2 * retry.MAX_STEPS, max_chars=_MAX_VALUE_CHARS)
    if job is None:
        return [], []
    steps = [replace(step, text=step.line) for step in steps_of({**job.row, "steps": job.steps})]
    return steps, list(lost_calls.workflow_lines(when_dead, job.row["status"], job.steps))


def _compensation_problem(chart: StepChart, when_dead: Mapping[str, Any] | None) -> str | None:
    """What has gone wrong with the compensation of the job, if anything."""
    if when_dead is None or when_dead["status"] == "done" or not chart.rows:
        return None
    for above, row in pairwise(chart.rows):
        if row.is_failing:
            return f"Step {above.step.title} has not been compensated."
    return "Finished steps may not have been compensated." if when_dead["finished_at"] else None


def _skipped_steps_note(row: Mapping[str, Any], steps: list[dict[str, Any]]) -> str | None:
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


async def page(answers: SharedAnswers, job_id: int) -> Page:
    """The page of this job. Raises RequestRefused if it does not exist."""
    await answers.report_viewer()
    # Read first: if the job changes in between, its forms are refused rather than applied to what was not shown.
    facts = {} if job_id >= 2**63 else await answers.pool.run_read_only(versions.of_jobs, [job_id])
    job = None if job_id >= 2**63 else await answers.pool.run_read_only(_describe, job_id)
    if job is None:
        raise RequestRefused(
            404,
            f"There is no job {job_id}. It never existed, or it was deleted by an operator or after "
            "SUPERVISOR_KEEP_HISTORY_DAYS (done) or SUPERVISOR_KEEP_DEAD_DAYS (dead)."
            + (" It may also belong to another database." if job_id >= id_ranges.SIZE else ""),
        )
    row, step_rows, mailbox = job.row, job.steps, job.mailbox
    holder = (
        await answers.pool.run_read_only(dashboard_sql.worker_of_job, job_id) if row["status"] == "running" else None
    )
    stack = await _stack(answers, job_id) if row["status"] == "running" else None
    gate = await answers.pool.run_read_only(gates_sql.of_job, job_id)
    steps = steps_of(job.row_with_steps)
    logs = await answers.pool.run_read_only(logs_sql.job_logs, job_id)
    story = job.story(datetime.now(UTC))
    run_events = [event for event in story.steps if event.what not in ("step", "waiting", "undone")]
    end_texts = [event.text for event in run_events if event.what in ("dead", "cancelled")]
    errors = [event for event in run_events if event.error]
    linked_ids = [child_id for step in steps for child_id in step.jobs][-_MAX_LINKED_CHILDREN:]
    linked_ids += [parent_id for parent_id, *_ in (gate and gate.parents) or ()]
    linked_ids += [row[name] for name in ("parent", "follows", "follow_up") if row[name] is not None]
    linked_ids += [job.lineage.cause.job] if job.lineage.cause and job.lineage.cause.job else []
    tree = await answers.read(partial(family.tree, job_id=job_id)) if steps else None
    descendants = [] if tree is None else list(tree.descendants())
    linked_ids += [member.id for member in descendants]
    linked_jobs = (
        await answers.pool.run_read_only(operator_sql.job_kinds_and_statuses, linked_ids) if linked_ids else {}
    )
    compensation_steps, compensation_lines = (
        await answers.pool.run_read_only(_compensation_steps, row["follow_up"])
        if steps and row["follow_up"] in linked_jobs
        else ([], [])
    )
    chart = StepChart(steps, row["follow_up"], compensation_steps, datetime.now(UTC))
    headers = row["headers"] or {}
    is_unfinished = job.is_unfinished
    forecast = await answers.pool.run_read_only(forecast_sql.forecast_of, job_id) if job.can_run else None
    stuck = (
        [stuck_job for stuck_job in await answers.stuck_jobs() if stuck_job.id == job_id]
        if row["status"] == "running"
        else []
    )
    sleeps = any(
        step.waits and step.kind in ("step", "sleep") and step.name.partition("#")[0] != TIMER_STEP for step in steps
    )
    # A job that is due already would only lose its place in the queue.
    is_due_later = not row["waiting"] and row["run_at"] > datetime.now(UTC)
    is_postponed = any(step["postponed_to"] for step in step_rows)
    can_retry = row["status"] in ("dead", "cancelled") and row["reason"] != "committed"
    unanswered_steps = [step for step in steps if step.asks and can_retry]
    needs_answer = any(step.state == "no value" or row["reason"] == "in_doubt" for step in unanswered_steps)
    if lost_calls.shows_wait(compensation_lines):
        unanswered_steps = []
    handled = row["reason"] == "handled"
    start_steps = retry.restartable_steps(steps)
    caught_timeouts = _caught_timeouts(row, steps)
    failed = [step for step in start_steps if step.state != "done" and step not in caught_timeouts]
    # A handler that has acted on an error may have reversed earlier steps. Only a person knows which.
    suggested = None if handled else next(reversed(failed or start_steps), None)
    if suggested is not None and (
        suggested in caught_timeouts or (suggested.kind, suggested.state) == ("jobs", "done")
    ):
        suggested = None
    return Page(
        "job.html",
        f"Job {job_id}",
        {
            "job": row,
            "runs_on": None if holder is None else holder._asdict(),
            "stack": None if stack is None else asdict(stack),
            "gate": None if gate is None else gate._asdict(),
            "story": story.document(),
            "lineage": asdict(job.lineage),
            "steps": [asdict(step) for step in steps],
            "signals": awaited_signals(row, step_rows, datetime.now(UTC)),
            "topics": list(dict.fromkeys(entry["name"] for entry in step_rows if entry["kind"] == "message"))
            if is_unfinished or row["compensation_held"]
            else [],
            "messages": [
                {"topic": message.topic, "sent_at": message.sent_at, "text": message.line} for message in mailbox.first
            ],
            "repeats": await retry.repeated_steps(answers, job_id) if can_retry and steps else None,
            "family": asdict(tree) if tree and descendants else None,
            "workflow_fate": await answers.read(partial(family.replacing_or_compensated_ancestor, row=row))
            if row["parent"]
            else None,
            "notices": [notice._asdict() for notice in job.notices],
            "messages_all": mailbox.total,
            "steps_all": step_rows[0]["steps_all"] if step_rows else 0,
            "logs": [run._asdict() | {"lines": [line._asdict() for line in run.lines]} for run in logs],
            "forecast": None if forecast is None else forecast._asdict(),
        },
        {
            "logs": logs,
            "stack": stack,
            "max_runs": logs_sql.MAX_LOGGED_RUNS,
            "events": run_events,
            "due_at": due_time(row["run_at"], row["finished_at"]),
            "chart": chart,
            "notice_lines": [*lines_of(job.notices), *compensation_lines],
            "is_family_cut": any(member.counts is None for member in descendants),
            "cancel_recorded": CANCEL_HEADER in headers,
            "caught_timeouts": caught_timeouts,
            "when_dead_label": job.when_dead_label,
            "compensation_problem": _compensation_problem(chart, linked_jobs.get(row["follow_up"])),
            "skipped_note": _skipped_steps_note(row, step_rows),
            "own_headers": {
                name: value for name, value in headers.items() if not name.startswith(_INTERNAL_HEADER_PREFIX)
            },
            "internal_headers": {
                name: value for name, value in headers.items() if name.startswith(_INTERNAL_HEADER_PREFIX)
            },
            "lifetime": story.periods,
            "time_spent": totals_by_activity(story.periods),
            "last_runs": {
                related["id"]: Period("run", related["started_at"], related["finished_at"] or datetime.now(UTC))
                for related in linked_jobs.values()
                if related["started_at"] and related["status"] in ("running", "done")
            },
            "bars": bars,
            "fine_length": format_precise_duration,
            "forecast_text": None if forecast is None else format_forecast(forecast, datetime.now(UTC)),
            "steps": steps,
            "unanswered_steps": unanswered_steps,
            "facts": facts,
            "stuck": stuck[0].words if stuck else None,
            "editable": edit_form_fields(row["payload"]),
            "waits": [step for step in steps if step.waits and (row["waiting"] or row["status"] == "running")],
            "linked_jobs": linked_jobs,
            "has_children": any(step.jobs for step in steps),
            "signals_kept_s": DEFAULT_KEEP_S,
            "verdict": end_texts[-1] if end_texts and row["reason"] else None,
            "failure_events": _FAILURE_EVENTS,
            "errors_shown": bool(errors),
            "last_error": errors[-1] if errors and row["status"] != "done" else None,
            "payload_shown": row["payload"] is not None,
            "payload_key": key_id_of(row["payload"]),
            "state_key": key_id_of(row["state"]),
            "result_key": key_id_of(row["result"]),
            "payload_kept": row["payload_bytes"] is not None,
            "max_value_chars": _MAX_VALUE_CHARS,
            "max_json_chars": _MAX_JSON_CHARS,
            "can_retry": can_retry,
            "plain_retry": can_retry and not handled and not needs_answer,
            "start_steps": start_steps,
            "handled": handled,
            "must_choose": handled or (bool(start_steps) and suggested is None),
            "suggested_step": suggested,
            "can_cancel": (is_unfinished and row["cancel_at"] is None)
            or (row["compensation_held"] and CANCEL_HEADER not in headers),
            "can_force": row["status"] == "running",
            "can_reschedule": row["status"] == "queued",
            "can_run_now": row["status"] == "queued" and (sleeps or is_due_later or is_postponed),
            "sleeps": sleeps,
            "other_commands": {
                order: command_class
                for order, command_class in JOB_COMMANDS.items()
                if order not in _COMMANDS_WITH_OWN_BUTTON
                and row["status"] in command_class.statuses
                and not (command_class.skips_running and row["status"] == "running")
            },
            "can_release": gate is not None and gate.holds,
            "waits_for": None if gate is None else gate.words,
            "need": await answers.pool.run_read_only(needs_sql.of_job, job_id) if row["waits_for"] == "need" else None,
            "grace_s": round(FORCE_GRACE_S),
            # A result may be null, so its size decides whether it is shown.
            "result_shown": row["result_bytes"] is not None and row["result_bytes"] <= MAX_SHOWN_BYTES,
        },
        refresh_s=2.0 if is_unfinished else 10.0,
    )
