"""Builds a job's event history from what the database has recorded.

    row of the view `jobs` --tell--> Story(steps, unknown, periods) --> tools/cli/story.py, a page of the dashboard

`db.queries.operator.show_job` returns the row, and `tell(row, now)` sends no query. If the row has `steps`, as
`job_steps` returns them, they are included. Each event (a `Step`) has its time, the time since the previous event, a
sentence, and any error, which may be a long traceback. The texts may contain input from handlers and users, so escape
them in HTML.

Always true: events are in chronological order, with future ones last. Every event comes from the row. `unknown` lists
what the database does not keep: releases of unstarted jobs, snoozes, all but the last ten entries, and the start times
of some earlier runs.

Elsewhere: what is stored (core/db/schema/functions/060_settle.sql); descriptions of steps (handler_steps.py); where the
time went (time_spent.py); a job's log lines (docs/dashboard.md#logs).
"""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from typing import Any, Final

from supervisor.core.control import time_spent
from supervisor.core.control.handler_steps import HandlerStep, format_utc, steps_of
from supervisor.core.control.lineage import JobLineage
from supervisor.core.control.time_spent import Period, RecordedRun
from supervisor.core.model.steps import COMPENSATION_SUFFIX
from supervisor.core.model.transitions import RUN_ENDS
from supervisor.core.runtime.formatting import format_duration
from supervisor.core.runtime.tracebacks import with_full_errors

KEPT_ENTRIES: Final = 10  # the SQL function `append_event` keeps as many
_IMMEDIATE_S: Final = 1.0
_NOT_STARTED: Final = ("unknown", "expired", "released", "held")  # outcomes for which no handler was called
_NEVER_YEAR: Final = 9999  # a run_at in this year means "no due time"

_RUN_TEXTS: Final = {str(event): end.history_text for event, end in RUN_ENDS.items()}
_COMMAND_TEXTS: Final = {
    "retried": "retried by an operator ({by}) after it was {status}: attempt and crash counts were reset",
    "asked": "a retry by an operator ({by}) ran nothing: choose whether to keep or repeat the dependent work",
    "cancelled": "cancelled by an operator ({by})",
    "compensation_skipped": "an operator ({by}) chose to cancel it without its compensations and failure handlers",
    "rescheduled": "rescheduled by an operator ({by}) from {was} to {to}",
    "expired": "expired before it could run",
}
_DEAD_TEXTS: Final = {
    "attempts": "dead: all of its {max_attempts} attempts failed",
    "crashes": "dead: {max_crashes} workers crashed while running it",
    "payload": "dead: its payload is not valid for its handler",
    "cancel": "dead: its handler reported that a retry cannot help",
    "no_retry": "dead: its handler is configured not to retry this error",
    "result": "dead: its handler's result could not be stored",
    "unknown_kind": "dead: no worker had a handler for it in time",
    "no_key": "dead: no worker had the key to decrypt its payload in time",
    "in_doubt": "dead: a step may or may not have taken effect; resolve it with `supervisor jobs answer`",
    "step": "dead: a step could not be run or stored, needs your choice, or does not match the recorded steps",
    "handled": "dead: its handler caught a step's error and then failed, so a plain retry would fail the same way",
    "committed": "dead: its work did not finish, but its transaction has committed; it cannot be retried",
    "signal": "dead: timed out waiting for a signal",
    "message": "dead: timed out waiting for a message",
    "jobs": "dead: one or more of its child jobs failed",
    "deadline": "dead: it did not finish before its deadline (finish_within)",
    "operator": "dead: stopped by an operator",
}
_CANCELLED_TEXTS: Final = {
    "expired": "cancelled: it did not start before its deadline (start_within)",
    "replaced": "cancelled: a newer job with its unique key runs instead",
    "rejected": "cancelled: its handler rejected it on purpose",
}
_WAIT_OVER_TEXTS: Final = {
    "sleep": "the wait is over",
    "signal": "the signal arrived",
    "message": "a message arrived",
    "jobs": "its child jobs are done",
}


@dataclass(frozen=True, slots=True)
class Step:
    """One event in a job's event history. The event may be in the future.

    Attributes:
        at: The time of the event by the database's clock, or None if it was not recorded.
        what: The type of the event: enqueued, due, started, failed, dead, crashed, suspect, interrupted, unknown,
            snoozed, released, retried, cancelled, rescheduled, corrected, sent (an operator sent a signal or a
            message), lease, done, undone, step (a workflow step finished), waiting (a step is waiting), message (a
            message was sent but not received) or follow_up (the failure handler was enqueued).
        text: A one-sentence description.
        after_s: The seconds since the previous event, or None for the first event.
        attempt: The attempt number.
        run: The number of the claim, starting at 1. This number does not appear in the run's log lines.
        by: The database role of the operator who sent the command.
        error: The stored error, which may span many lines.
        to_come: Whether the event is in the future.
        jobs, more_jobs: The step's child jobs, as in HandlerStep, or the failure handler job.
        period: The time span of the run, step or wait that the event describes.
        value: The value of a signal or message, as one line.
    """

    at: datetime | None
    what: str
    text: str
    after_s: float | None = None
    attempt: int | None = None
    run: int | None = None
    by: str | None = None
    error: str | None = None
    to_come: bool = False
    jobs: tuple[int, ...] = ()
    more_jobs: int = 0
    period: Period | None = None
    value: str | None = None


@dataclass(frozen=True, slots=True)
class Story:
    """The event history of a job.

    Attributes:
        id, kind, queue, status: The job's id, kind, queue and status.
        steps: The events in chronological order.
        unknown: Sentences that describe what the database did not record.
        periods: How the job spent its time, from when it was enqueued until it finished, or until now.
        lineage: What has caused the job, and the jobs that it has caused.
    """

    id: int
    kind: str
    queue: str
    status: str
    steps: tuple[Step, ...]
    unknown: tuple[str, ...]
    periods: tuple[Period, ...] = ()
    lineage: JobLineage = field(default_factory=JobLineage)

    def document(self) -> dict[str, Any]:
        """Return the event history as JSON-like data in which times are datetimes."""
        return asdict(self)


def display_status(status: str, waiting: bool) -> str:
    """The status to display. In SQL and JSON, a waiting job has the status queued."""
    return "waiting" if waiting else status


def due_time(run_at: datetime, finished_at: datetime | None) -> datetime | None:
    """The due time to display. None if the job has none, or has ended before it."""
    return None if run_at.year >= _NEVER_YEAR or (finished_at is not None and run_at > finished_at) else run_at


def when_dead_label(row: Mapping[str, Any]) -> str:
    """What to call the job that follows the failure of the job in *row*, or this job if it is such a one."""
    kind = row.get("follow_up_kind") or row["kind"]
    return "compensation job" if kind.endswith(COMPENSATION_SUFFIX) else "failure handler"


def tell(row: Mapping[str, Any], now: datetime) -> Story:
    """Build the event history of a job from *row*, a row of the `jobs` view.

    Events after *now* are marked as future events. If the row has the keys `steps`, `lineage` and `messages`
    (unreceived messages), those are included too.
    """
    stored_entries = row["errors"]
    entries = [
        entry for entry in (stored_entries if isinstance(stored_entries, list) else ()) if isinstance(entry, Mapping)
    ]
    until = row["finished_at"] or now
    handler_steps = steps_of(row)
    past_events = list(_past_events(with_full_errors(entries, row.get("last_error"))))
    run_events = [*past_events, *_current_run_events(row, until, past_events, handler_steps)]
    steps = [
        *_enqueue_events(row, entries),
        *run_events,
        *(event for step in handler_steps for event in _step_events(step, until)),
        *(
            Step(
                message.sent_at,
                "message",
                f"a message was sent on the topic {message.topic!r}: not received",
                value=message.line,
            )
            for message in row.get("messages", ())
        ),
        *_final_events(row),
        *_when_dead_events(row, past_events),
    ]
    runs = [
        RecordedRun(
            step.run,
            step.period.began if step.period else None,
            step.period.ended if step.period else step.at,
            step.what,
        )
        for step in run_events
        if step.run and step.at and (step.period or step.what in _RUN_TEXTS)
    ]
    known_periods = [
        *(step.period for step in steps if step.period),
        *time_spent.between_runs(row, runs, handler_steps, until),
    ]
    dated = sorted((step for step in steps if step.at is not None), key=lambda step: step.at or now)
    ordered = [step for step in steps if step.at is None] + dated
    ordered = [replace(step, to_come=step.at is not None and step.at > now) for step in ordered]
    unknown = tuple(_describe_gaps(row, entries))
    periods = time_spent.divide_time(known_periods, row["created_at"], until)
    events, lineage = tuple(_with_intervals(ordered)), row.get("lineage", JobLineage())
    return Story(row["id"], row["kind"], row["queue"], row["status"], events, unknown, periods, lineage)


def _past_events(entries: list[Mapping[str, Any]]) -> Iterator[Step]:
    """The events of earlier runs and of commands."""
    ended = None
    for entry in entries:
        event = _entry_event(entry)
        began = time_of(entry.get("began"))
        if event.at and began and event.what in _RUN_TEXTS:
            if event.what not in _NOT_STARTED:
                yield Step(began, "started", f"attempt {event.attempt} started", attempt=event.attempt, run=event.run)
            event = replace(event, period=Period("failed", began, event.at))
        elif event.at and ended and event.what == "retried":
            event = replace(event, period=Period("ended", ended, event.at))
        if event.what in (*_RUN_TEXTS, "cancelled", "retried"):
            ended = None if event.what == "retried" else event.at
        yield event


def _step_events(step: HandlerStep, until: datetime) -> Iterator[Step]:
    """The event for a workflow step, and one for its compensation if there was one."""
    value = step.line if step.state == "done" and step.kind in ("signal", "message") else None
    yield replace(
        _step_event(step, until), period=time_spent.step_period(step, until), more_jobs=step.more_jobs, value=value
    )
    if step.undone_at is not None:
        caveat = ", except for interrupted child jobs, which are in doubt" * step.has_child_in_doubt
        yield Step(step.undone_at, "undone", f"step {step.title} was compensated by job {step.follow_up}{caveat}")


def _when_dead_events(row: Mapping[str, Any], past_events: list[Step]) -> Iterator[Step]:
    """The event for the failure handler, which was enqueued when the job last died or was cancelled."""
    if row.get("follow_up") is not None:
        failure_times = (
            step.period.began if step.period else step.at for step in reversed(past_events) if step.what == "retried"
        )
        at = row["finished_at"] if row["status"] in ("dead", "cancelled") else next(failure_times, None)
        yield Step(
            at,
            "follow_up",
            f"its {when_dead_label(row)} was enqueued: job {row['follow_up']}",
            jobs=(row["follow_up"],),
        )


def _enqueue_events(row: Mapping[str, Any], entries: list[Mapping[str, Any]]) -> Iterator[Step]:
    moves = (entry["queue"] for entry in entries if isinstance(entry.get("queue"), list))
    queue = next((name for move in moves for name in move), row["queue"])
    created, due = row["created_at"], row["run_at"]
    is_immediate = (due - created).total_seconds() < _IMMEDIATE_S
    cause = row.get("lineage", JobLineage()).cause
    because = "" if cause is None else f" because of {cause.text}"
    yield Step(
        created, "enqueued", f"enqueued in queue {queue}{because}" + (", due immediately" if is_immediate else "")
    )
    if is_immediate or (row["finished_at"] is not None and due > row["finished_at"]):
        return  # due at once, or ended before it was due
    again = " again" if row["claims"] > (row["status"] in ("running", "done")) else ""
    alone = ", to run in isolation" if row["suspect"] else ""
    is_postponed = any(step.get("postponed_to") for step in row.get("steps") or ())
    if is_postponed or row.get("waits_for") not in ("signal", "message", "jobs", "need", "resume"):
        yield Step(due, "due", f"due{again}{alone}")
    elif due.year < _NEVER_YEAR:
        yield Step(due, "due", "due again, unless its wait ends earlier")


def _entry_event(entry: Mapping[str, Any]) -> Step:
    event = str(entry.get("event"))
    fields = {"status": "dead", "by": "unknown role"} | {
        key: str(entry.get(key))
        for key in ("attempt", "status", "by", "was", "to", "parent")
        if entry.get(key) is not None
    }
    fields.setdefault("attempt", "?")
    if entry.get("who"):
        fields["by"] = f"{entry['who']}, as {fields['by']}"
    for name in ("was", "to"):
        if (moment := time_of(entry.get(name))) is not None:
            fields[name] = format_utc(moment)
    sentence = _RUN_TEXTS.get(event) or _COMMAND_TEXTS.get(event)
    if event == "dead" and str(entry.get("error")).partition(":")[0] != "Cancel":  # the handler did not ask for this
        sentence = "attempt {attempt} failed with an error that is not retried automatically"
    if event == "dead" and str(entry.get("error")).partition(":")[0] == "Reject":
        sentence = "attempt {attempt} ended with a rejection"
    if entry.get("diverged"):
        sentence = "attempt {attempt} failed, because the deployed code cannot continue the workflow"
    if event == "cancelled" and "parent" in entry:
        sentence = "cancelled, because job {parent} no longer waits for it"
    if event == "rescheduled" and fields.get("was", "").startswith(str(_NEVER_YEAR)):
        sentence = "rescheduled by an operator ({by}) to {to}; it had been waiting without a timeout"
    try:
        text = event if sentence is None else sentence.format(**fields)
    except KeyError:  # an entry that we did not write
        text = event
    if event == "sent":
        what = (
            f"the signal {entry['signal']!r}" if "signal" in entry else f"a message on the topic {entry.get('topic')!r}"
        )
        text = f"an operator ({fields['by']}) sent {what}"
    if event == "corrected":
        text = _correction_text(entry, fields["by"])
    return Step(
        time_of(entry.get("at")),
        event,
        text,
        attempt=_int_or_none(entry.get("attempt")),
        run=_int_or_none(entry.get("claims")) if event not in _COMMAND_TEXTS else None,
        by=str(entry["by"]) if entry.get("by") is not None else None,
        error=str(entry["error"]) if entry.get("error") else None,
    )


def _correction_text(entry: Mapping[str, Any], author: str) -> str:
    changes = []
    if isinstance(names := entry.get("arguments"), list):
        changes.append(f"the argument{'s' * (len(names) > 1)} {', '.join(map(str, names))}")
    for option in ("queue", "priority"):
        match entry.get(option):
            case [was, to]:
                changes.append(f"the {option} from {was} to {to}")
    return f"edited by an operator ({author}): {'; '.join(changes)}"


def _step_event(step: HandlerStep, until: datetime) -> Step:
    """The event for a step that its handler has begun (docs/workflows.md). *until* is the job's end, or now."""
    took = "" if step.took_s is None else f" after {format_duration(step.took_s)}"
    tries = f", {step.failures} {'attempt' if step.failures == 1 else 'attempts'} failed" if step.failures else ""
    if step.waits:
        return Step(step.began_at, "waiting", f"waiting in step {step.title} for {step.text}", jobs=step.jobs)
    error = None
    if step.state == "cancelled" and step.ended_at is None:  # the database does not keep when
        text = f" began, and was later cancelled by the handler{tries}"
    elif step.outcome == "cancelled" or (step.state == "cancelled" and step.ended_at == until):
        text = f": cancelled{took}{tries}"
    elif step.state == "cancelled":
        text = f": cancelled by the handler{took}{tries}"
    elif step.outcome is not None:
        text = f": {step.outcome}{took}{tries}" + "; not compensated" * (step.kind in ("step", "transaction"))
    elif step.follow_up is not None:
        fate = "partly compensated" if step.has_child_in_doubt else step.shown_state
        text = f": {step.line or ('ended' if step.ended_at else 'began')}{took}{tries}; later {fate}"
    elif step.state == "no value":
        text = f": {step.line}"
    elif step.state == "done":
        text = f": {_WAIT_OVER_TEXTS.get(step.kind, 'done')}{took}{tries}"
    elif step.ended_at is not None:
        text, error = f": failed{took}{tries}", step.text or None
    else:
        text, error = f" began, and has no result{tries}", step.text or None
    return Step(step.ended_at or step.began_at, "step", f"step {step.title}{text}", error=error, jobs=step.jobs)


def _current_run_events(
    row: Mapping[str, Any], until: datetime, past_events: list[Step], steps: list[HandlerStep]
) -> Iterator[Step]:
    """The events of the current run, or of the run that was done."""
    if row["started_at"] is None or row["status"] not in ("running", "done"):
        return
    by_worker = f" by worker {row['locked_by']}" if row["locked_by"] else ""
    began, run_number = row["started_at"], row["claims"]
    if row["status"] == "done":  # its start is derived from its end, so it can appear later than its first steps
        waits = [step.began_at for step in steps if step.kind in _WAIT_OVER_TEXTS or step.failures]
        earlier = [at for at in (row["run_at"], *waits, *(step.at for step in past_events)) if at and at <= began]
        floor = max(earlier, default=began)
        began = min([began, *(step.began_at for step in steps if step.began_at and step.began_at > floor)])
    verb = "claimed" if row["status"] == "running" else "started"
    if run_number > 1 and steps and all(step.run != run_number - 1 for step in past_events):
        # The run before has left no entry.
        verb = "resumed"
    suspect = ", in isolation" if row["suspect"] else ""
    text = f"attempt {row['attempts']} of {row['max_attempts']} {verb}{by_worker}{suspect}"
    yield Step(began, "started", text, attempt=row["attempts"], run=run_number, period=Period("run", began, until))
    if row["status"] == "running" and row["locked_until"] is not None:
        yield Step(row["locked_until"], "lease", "its worker's lease expires, unless it is renewed")


def _final_events(row: Mapping[str, Any]) -> Iterator[Step]:
    at, status = row["finished_at"], row["status"]
    if at is None:
        return
    if status == "done":
        took = f" after {format_duration((at - row['started_at']).total_seconds())}" if row["started_at"] else ""
        if row["claims"] > 1:
            took += f", {format_duration((at - row['created_at']).total_seconds())} since it was enqueued"
        yield Step(at, "done", f"done{took}", attempt=row["attempts"], run=row["claims"])
    elif status == "cancelled":
        yield Step(at, "cancelled", _CANCELLED_TEXTS.get(row["reason"] or "", "removed from its queue"))
    else:
        reason = row["reason"] or ""
        sentence = _DEAD_TEXTS.get(reason, "dead: {reason}")
        if reason == "crashes" and not row["max_crashes"]:
            sentence = "dead: a crash or a stop may have interrupted its run, and max_crashes=0 allows no restart"
        elif reason == "attempts" and row["max_attempts"] == 1:
            sentence = "dead: its only attempt failed"
        yield Step(at, "dead", sentence.format_map(row))


def _describe_gaps(row: Mapping[str, Any], entries: list[Mapping[str, Any]]) -> Iterator[str]:
    recorded_runs = {
        _int_or_none(entry.get("claims")) for entry in entries if str(entry.get("event")) in _RUN_TEXTS
    } - {None}
    if row["status"] in ("running", "done"):
        recorded_runs.add(row["claims"])
    runs = row["claims"]
    missing = (
        runs - len(recorded_runs & set(range(1, runs + 1))) if runs <= 10 * KEPT_ENTRIES else runs - len(recorded_runs)
    )
    if missing > 0 and runs > 1:
        limit_note = f" The database keeps only the last {KEPT_ENTRIES} events." if len(entries) >= KEPT_ENTRIES else ""
        yield (
            f"Not shown: {missing} of the job's {runs} runs. A run is not recorded if the job snoozes, waits in a "
            f"step, or is requeued before its handler starts.{limit_note}"
        )
    if any(str(entry.get("event")) in _RUN_TEXTS and "began" not in entry for entry in entries):
        yield "Some runs have no start time: releases before 0.4.0 recorded it only for the last run."


def _with_intervals(steps: list[Step]) -> Iterator[Step]:
    previous_at: datetime | None = None
    for step in steps:
        if step.at is None or previous_at is None:
            yield step
        else:
            yield replace(step, after_s=round((step.at - previous_at).total_seconds(), 6))
        previous_at = step.at or previous_at


def time_of(text: object) -> datetime | None:
    """Parse the time of an entry in a job's `errors`. None if it is not valid."""
    try:
        parsed = datetime.fromisoformat(str(text))
    except ValueError:
        return None
    return parsed if parsed.tzinfo is not None else None


def _int_or_none(value: object) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None
