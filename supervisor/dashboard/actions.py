"""Carries out an operator's commands for the jobs that a form names by their ids.

Elsewhere: the commands themselves (core/control/job_commands.py); those for all jobs that match a filter
(pages/all_jobs.py) or have a failure (failure_actions.py); the rules of every form (submissions.py).
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import unquote

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import job_commands, jobs, signals
from supervisor.core.control.commands import JobCommand
from supervisor.core.control.selection import Selection
from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.model.payload import parse_json
from supervisor.core.runtime.durations import SECONDS_PER_UNIT
from supervisor.core.runtime.formatting import first_few
from supervisor.dashboard import parameters, versions
from supervisor.dashboard.correction import correct
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.job_results import FORCE_GRACE_S, JOB_COMMANDS, JobsResult
from supervisor.dashboard.left_alone import LeftAlone
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, AppliedChange, PageOutdated, Submission, report
from supervisor.errors import InvalidJob, MessageRefused

COMMANDS: Final = (*JOB_COMMANDS, "force", "answer", "signal", "send", "correct")
_MAX_IDS: Final = 200
_MAX_DELAY_S: Final = 10 * 366 * 86400.0
_RECORDED_OPTIONS: Final = ("from_step", "from_start", "new_keys", "dependent")
_OPTIONS: Final = ("order", "in", "unit", "at", "skip_orphans", "by_filter", *_RECORDED_OPTIONS)


def job_command(command: str, fields: Mapping[str, str]) -> JobCommand:
    """The command for jobs that a form names, with its options. Raises RequestRefused."""
    if command not in (*JOB_COMMANDS, "force"):
        raise RequestRefused(400, f"The command must be one of {', '.join(COMMANDS)}.")
    chosen = _with_options(command, fields)
    by_filter = parameters.choice(fields, "by_filter", ("1", "tag"))
    return chosen.for_filter(by_tag=by_filter == "tag") if by_filter else chosen


def _with_options(command: str, fields: Mapping[str, str]) -> JobCommand:
    if command == "retry":
        return retry_command(fields)
    if command == "reschedule":
        return job_commands.RescheduleJobs(**when(fields))
    return job_commands.CancelJobs(FORCE_GRACE_S) if command == "force" else JOB_COMMANDS[command]()


def unchanged_jobs(conn: Conn, schema: str, form: Submission, ids: list[int]) -> tuple[list[int], versions.Facts]:
    """Those of *ids* that are as the page of *form* showed them, and their facts. Raises PageOutdated if none is."""
    facts = versions.of_jobs(conn, schema, ids, with_due_time=form.fields.get("order") == "reschedule")
    unchanged = form.unchanged_jobs(ids, facts)
    return unchanged, {f"job {job_id}": facts[f"job {job_id}"] for job_id in unchanged}


async def run_job_action(form: Submission, ids: list[int]) -> Answer:
    """Carry out *form* for the jobs of *ids*. Raises RequestRefused for what cannot be done."""
    command, fields = form.fields.get("order", ""), form.fields
    for_one_job = {"answer": _answer_step, "signal": _send_signal, "send": _send_message, "correct": correct}

    def run(conn: Conn, schema: str) -> Answer:
        unchanged, facts = unchanged_jobs(conn, schema, form, ids)
        if command in for_one_job:
            _require_bound_retry(conn, schema, form, ids, facts)
            return for_one_job[command](conn, schema, ids, fields)
        result, change = _apply(conn, schema, command, unchanged, fields, form.left_alone)
        options: dict[str, str] = {name: fields[name] for name in _OPTIONS if name in fields}
        return form.with_changed_jobs(result.answer(named(ids), change), options)

    return await form.commit("job", run)


def _require_bound_retry(conn: Conn, schema: str, form: Submission, ids: list[int], facts: versions.Facts) -> None:
    """Raise PageOutdated if the retry that follows an answer or an edit would do more than its question said."""
    if (binding := form.left_alone.binding) is None:
        return
    if changed := PsycopgAdapter(conn).run(binding.changed_among(schema, retry_command(form.fields), ids)):
        differences = [
            versions.Difference(f"job {job_id}", "outcome", "as confirmed", f"different: {reason}")
            for job_id, reason in changed.items()
        ]
        raise PageOutdated(differences, facts)


async def run_batch(form: Submission, command: str, ids: list[int], fields: Mapping[str, str]) -> JobsResult:
    """Carry out *command* on one batch of the jobs that match the filter of *form*, and commit it."""
    result, change = await form.answers.pool.run_and_commit(_apply, command, ids, fields, form.left_alone)
    report(form.answers, change)
    return result


async def delete_signals(answers: SharedAnswers, selection: Selection) -> None:
    """Delete the signals that belong to a deletion of *selection*, and commit."""

    def delete(conn: Conn, schema: str) -> int:
        return PsycopgAdapter(conn).run(job_commands.DeleteJobs.delete_signals(schema, selection))

    await answers.pool.run_and_commit(delete)


def _apply(
    conn: Conn, schema: str, command: str, ids: list[int], fields: Mapping[str, str], left_alone: LeftAlone
) -> tuple[JobsResult, AppliedChange]:
    done = PsycopgAdapter(conn).run(job_command(command, fields).carry_out(schema, ids, binding=left_alone.binding))
    left_alone.add_batch(ids, done.changed)
    waiting = sum(moved_job.may_keep_waiting for moved_job in done.rescheduled.values())
    result = JobsResult(command, done.done, done.asked_to_stop, len(done.skipped), len(done.missing), waiting)
    unchanged_ids = {*done.skipped, *done.missing, *done.orphan_ids, *done.changed}
    values = {name: fields[name] for name in _RECORDED_OPTIONS if command == "retry" and fields.get(name)}
    if command == "reschedule":
        delay = fields.get("in", "").strip()
        values["due"] = f"in {delay} {fields.get('unit', 's')}" if delay else str(when(fields).get("at", "now"))
    change = AppliedChange(command, "job", [job_id for job_id in ids if job_id not in unchanged_ids], values)
    return replace(result, recorded=done.cancellations_recorded, orphans=done.orphans), change


def named(ids: Sequence[object], noun: str = "job") -> str:
    """The first of *ids*, as in "jobs 7, 8"."""
    return f"{noun}{'s' * (len(ids) > 1)} {first_few(ids)}"


def retry_command(fields: Mapping[str, str]) -> JobCommand:
    """A retry, which may begin again at `from_step` or `from_start`, and then perhaps with `new_keys`."""
    from_step = parameters.text(fields, "from_step", exact=True)
    from_start, new_keys = (parameters.choice(fields, name, ("1",)) is not None for name in ("from_start", "new_keys"))
    if from_step and from_start:
        raise RequestRefused(400, "Give from_step or from_start, not both.")
    if new_keys and not (from_step or from_start):
        raise RequestRefused(400, "new_keys requires from_step or from_start, to select the steps to repeat.")
    skip_orphans = parameters.choice(fields, "skip_orphans", ("1",)) is not None
    dependent = parameters.choice(fields, "dependent", job_commands.DEPENDENT_WORK_CHOICES)
    return job_commands.RetryJobs(
        from_step, from_start, new_keys=new_keys, dependent=dependent, skip_orphans=skip_orphans
    )


def _answer_step(conn: Conn, schema: str, ids: Sequence[int], fields: Mapping[str, str]) -> Answer:
    """Say what became of a step: `value` is what it returned, as JSON. With `again` it runs again."""
    step = fields.get("step", "")
    if len(ids) != 1 or not step or "\0" in step:
        raise RequestRefused(400, "Select one job and one of its steps.")
    outcome: dict[str, Any] = {"again": True} if fields.get("again") else {"value": json_value(fields.get("value", ""))}
    try:
        answered = ids[0] > 0 and jobs.answer_step(conn, ids[0], step, **outcome, schema=schema)
    except InvalidJob as error:
        if error.field != "step":
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"{error.reason[:1].upper()}{error.reason[1:]}.") from None
    values = {"step": step, "outcome": "run again" if fields.get("again") else "done"}
    change = AppliedChange("answer", "job", ids if answered else [], values)
    return JobsResult("answer", done=int(answered), missing=int(not answered)).answer(named(ids), change)


def _send_signal(conn: Conn, schema: str, ids: Sequence[int], fields: Mapping[str, str]) -> Answer:
    """Send the `signal` that a job waits for. Its name is percent-encoded, because browsers change line breaks."""
    name = unquote(fields.get("signal", ""))
    if len(ids) != 1 or not name:
        raise RequestRefused(400, "Select one job and one of its signals.")
    value = json_value(fields.get("value", "").strip() or "null")
    try:
        is_first = signals.send_awaited(conn, schema, ids[0], name, value)
    except InvalidJob as error:
        if error.field != "signal":
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"Nothing was sent: {error.reason}.") from None
    if not is_first:
        text = f"The signal {name!r} was sent before, and only the first one counts: nothing was changed."
        return Answer("signal", text, good=False, numbers={"taken": 1}, status=409)
    text = f"The signal was sent to every job that waits for {name!r}."
    return Answer("signal", text, numbers={"done": 1}, change=AppliedChange("signal", "job", ids, {"signal": name}))


def _send_message(conn: Conn, schema: str, ids: Sequence[int], fields: Mapping[str, str]) -> Answer:
    """Send a message to a job. Its `topic` is percent-encoded, as the name of a signal is."""
    topic = unquote(fields.get("topic", ""))
    if len(ids) != 1 or not topic:
        raise RequestRefused(400, "Select one job and a topic.")
    value = json_value(fields.get("value", "").strip() or "null")
    try:
        signals.send_message(conn, schema, ids[0], topic, value)
    except MessageRefused as error:
        raise RequestRefused(409, f"Nothing was sent: {error}.") from None
    except InvalidJob as error:
        if error.field != signals.WRONG_KEY_FIELD:
            raise RequestRefused(400, f"The {error.field} {error.reason}.") from None
        raise RequestRefused(409, f"Nothing was sent: {error.reason}.") from None
    text = f"The message was sent to job {ids[0]}, on the topic {topic!r}."
    return Answer("send", text, numbers={"done": 1}, change=AppliedChange("send", "job", ids, {"topic": topic}))


def json_value(text: str) -> object:
    """The value that an operator has typed. Raises RequestRefused if it is not JSON."""
    try:
        return parse_json(text, "value")
    except InvalidJob as error:
        examples = 'such as null, 17, {"paid": true} or "a text" with its quotes'
        raise RequestRefused(400, f"The value must be JSON, {examples}. It {error.reason}.") from None


def parse_ids(texts: Sequence[str], noun: str = "job") -> list[int]:
    """The ids a form names, each once."""
    if not texts:
        raise RequestRefused(400, f"No {noun} was chosen. Select at least one.")
    if len(texts) > _MAX_IDS:
        raise RequestRefused(400, f"{len(texts)} {noun}s were selected, but the limit per command is {_MAX_IDS}.")
    if not all(text.isascii() and text.isdigit() and len(text) < 20 and int(text) < 2**63 for text in texts):
        raise RequestRefused(400, f"Each {noun} id must be a number.")
    return sorted({int(text) for text in texts})


def when(fields: Mapping[str, str]) -> dict[str, Any]:
    """The time in a form: `at` (ISO, UTC by default), or `in` with `unit` (s, min, h, d). Without either, now."""
    at, delay = fields.get("at", "").strip(), fields.get("in", "").strip()
    if not (at or delay) and {"at", "in"} <= fields.keys():  # Enter in the empty form must not run the job
        raise RequestRefused(400, "Give a delay or a point in time.")
    if at and delay:
        raise RequestRefused(400, "Give a point in time or a delay, not both.")
    if at:
        try:
            moment = datetime.fromisoformat(at)
        except ValueError:
            raise RequestRefused(400, "The time must be like 2030-01-31T12:00, in UTC.") from None
        if not 1970 <= moment.year <= 9998:
            raise RequestRefused(400, "The time must be between 1970 and 9998.")
        return {"at": moment if moment.tzinfo else moment.replace(tzinfo=UTC)}
    if delay:
        try:
            seconds = float(delay) * SECONDS_PER_UNIT[fields.get("unit", "s")]
        except ValueError, KeyError:
            raise RequestRefused(400, "The delay must be a number, its unit one of s, min, h, d.") from None
        if not 0 <= seconds <= _MAX_DELAY_S:
            raise RequestRefused(400, "The delay must be between 0 and ten years.")
        return {"delay_s": seconds}
    return {}
