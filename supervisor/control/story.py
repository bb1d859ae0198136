"""The story of one job: what happened to it, event by event, from the database.

    row of the view `jobs` --tell--> Story(steps, unknown) --> cli/story.py, a page of the dashboard
    its steps --steps_of--> HandlerStep, ... --> the tables of steps (cli/jobs.py, the page of a job)

`db.queries.operator.show_job` returns the row. `tell(row, now)` sends no query. If the row has `steps`, as `job_steps`
returns them, they are part of the story. Each event (a `Step`) has its time, the time since the previous one, a
sentence, and the error if there was one. An error has many lines, such as the traceback of a handler or of a dead
worker. Texts may quote what handlers and users wrote, so escape them on a page.

Always true: the events are in order of time, and those in the future come last. Every event comes from the row.
`unknown` names what the database does not keep: jobs put back before they started, snoozes, all but the last ten
entries, and the start times of earlier runs.

Elsewhere: what is kept (db/schema/functions/060_settle.sql); log lines of a job (docs/logs.md).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.model.transitions import RUN_ENDS
from supervisor.runtime import encryption
from supervisor.runtime.formatting import clean, first_line, length

KEPT_ENTRIES: Final = 10  # the SQL function `noted` keeps as many
_AT_ONCE_S: Final = 1.0
_NEVER: Final = 9999  # the year of a run_at that stands for none

_RUNS: Final = {str(event): end.story for event, end in RUN_ENDS.items()}
_COMMANDS: Final = {
    "retried": "put back by an operator ({by}) after it was {status}: its counts start at 0 again",
    "cancelled": "cancelled by an operator ({by})",
    "rescheduled": "moved by an operator ({by}) from {was} to {to}",
    "expired": "found too late to run",
}
_DEAD: Final = {
    "attempts": "dead: all of its {max_attempts} attempts failed",
    "crashes": "dead: {max_crashes} workers died while they ran it",
    "payload": "dead: its payload does not fit its handler",
    "cancel": "dead: its handler reported that a retry cannot help",
    "no_retry": "dead: its handler declares that a retry cannot help after this error",
    "unknown_kind": "dead: no worker had a handler for it in time",
    "no_key": "dead: no worker had the key of its payload in time",
    "in_doubt": "dead: it is unknown whether a step has happened; `supervisor jobs answer` settles that",
    "step": "dead: a step cannot be run, stored, or matched with an earlier run",
    "handled": "dead: its handler acted on the error of a step and then failed, so a retry would end in the same way",
    "signal": "dead: a signal did not come in time",
    "message": "dead: a message did not come in time",
    "jobs": "dead: jobs that it has gathered failed",
    "deadline": "dead: it was not done in time (finish_within)",
    "operator": "dead: ended by an operator",
}
_CANCELLED: Final = {"expired": "cancelled: it had not started in time (start_within)"}
_OVER: Final = {
    "sleep": "the wait is over",
    "signal": "the signal came",
    "message": "a message came",
    "jobs": "its jobs are done",
}
_FAILED: Final = {
    "sleep": "its time has passed",
    "signal": "no signal came in time",
    "message": "no message came in time",
}
_LINKED: Final = 10


@dataclass(frozen=True, slots=True)
class Step:
    """One event in the life of a job. It may lie in the future.

    Attributes:
        at: The time, by the database's clock. None if the database has none.
        what: enqueued, due, started, failed, dead, crashed, suspect, interrupted, unknown, snoozed, released, retried,
            cancelled, rescheduled, corrected, lease, done, undone;
            step, waiting: a step of its handler has ended, or waits.
        text: One sentence.
        after_s: Seconds since the previous event. None for the first.
        attempt: The number of the attempt.
        run: The number of the claim, from 1. Log lines of a run do not have it.
        by: The database role of the operator who sent the command.
        error: The error as the database keeps it, many lines.
        to_come: Whether the event is in the future.
        jobs: The first of the jobs that the step has gathered, as in HandlerStep.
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


@dataclass(frozen=True, slots=True)
class Story:
    """The story of a job.

    Attributes:
        id, kind, queue, status: Those of the job.
        steps: The events, in order of time.
        unknown: What the database does not keep, one sentence each.
    """

    id: int
    kind: str
    queue: str
    status: str
    steps: tuple[Step, ...]
    unknown: tuple[str, ...]

    def document(self) -> dict[str, Any]:
        """The story as JSON data, except that times are datetimes."""
        return asdict(self)


def status_word(status: str, waiting: bool) -> str:
    """What people read as the status of a job. In SQL and JSON, a waiting job has the status queued."""
    return "waiting" if waiting else status


def tell(row: Mapping[str, Any], now: datetime) -> Story:
    """The story of the job in *row*, a row of the view `jobs`. Events after *now* are in the future."""
    kept = row["errors"]
    entries = [entry for entry in (kept if isinstance(kept, list) else ()) if isinstance(entry, Mapping)]
    steps = [
        *_beginning(row, entries),
        *map(_entry, entries),
        *map(_of_handler, steps_of(row)),
        *(
            Step(one.undone_at, "undone", f"step {one.title} was undone by job {one.follow_up}")
            for one in steps_of(row)
            if one.undone_at is not None
        ),
        *_now(row),
        *_end(row),
    ]
    dated = sorted((step for step in steps if step.at is not None), key=lambda step: step.at or now)
    ordered = [step for step in steps if step.at is None] + dated
    ordered = [replace(step, to_come=step.at is not None and step.at > now) for step in ordered]
    return Story(
        row["id"], row["kind"], row["queue"], row["status"], tuple(_spaced(ordered)), tuple(_unknown(row, entries))
    )


def _beginning(row: Mapping[str, Any], entries: list[Mapping[str, Any]]) -> Iterator[Step]:
    moves = (entry["queue"] for entry in entries if isinstance(entry.get("queue"), list))
    queue = next((name for move in moves for name in move), row["queue"])
    created, due = row["created_at"], row["run_at"]
    at_once = (due - created).total_seconds() < _AT_ONCE_S
    yield Step(created, "enqueued", f"enqueued in queue {queue}" + (", due at once" if at_once else ""))
    if at_once or (row["finished_at"] is not None and due > row["finished_at"]):
        return  # due at once, or ended before it was due
    again = " again" if row["claims"] > (row["status"] in ("running", "done")) else ""
    alone = ", to run alone" if row["suspect"] else ""
    if row.get("waits_for") not in ("signal", "message", "jobs", "need"):
        yield Step(due, "due", f"due{again}{alone}")
    elif due.year < _NEVER:
        yield Step(due, "due", "due again, if its wait has not ended before")


def _entry(entry: Mapping[str, Any]) -> Step:
    event = str(entry.get("event"))
    facts = {"status": "dead", "by": "unknown role"} | {
        key: str(entry.get(key))
        for key in ("attempt", "status", "by", "was", "to", "parent")
        if entry.get(key) is not None
    }
    facts.setdefault("attempt", "?")
    for name in ("was", "to"):
        if (point := _time(entry.get(name))) is not None:
            facts[name] = _utc(point)
    sentence = _RUNS.get(event) or _COMMANDS.get(event)
    if event == "cancelled" and "parent" in entry:
        sentence = "cancelled, because job {parent} no longer waits for it"
    if event == "rescheduled" and facts.get("was", "").startswith(str(_NEVER)):
        sentence = "moved by an operator ({by}) to {to}; it had waited without a time limit"
    try:
        text = event if sentence is None else sentence.format(**facts)
    except KeyError:  # not an entry of this service
        text = event
    if event == "corrected":
        text = _correction(entry, facts["by"])
    return Step(
        _time(entry.get("at")),
        event,
        text,
        attempt=_number(entry.get("attempt")),
        run=_number(entry.get("claims")) if event not in _COMMANDS else None,
        by=str(entry["by"]) if entry.get("by") is not None else None,
        error=str(entry["error"]) if entry.get("error") else None,
    )


def _correction(entry: Mapping[str, Any], role: str) -> str:
    changes = []
    if isinstance(names := entry.get("arguments"), list):
        changes.append(f"the argument{'s' * (len(names) > 1)} {', '.join(map(str, names))}")
    for option in ("queue", "priority"):
        match entry.get(option):
            case [was, to]:
                changes.append(f"the {option} from {was} to {to}")
    who = f"{entry['who']}, as {role}" if entry.get("who") else role
    return f"corrected by an operator ({who}): {'; '.join(changes)}"


def _of_handler(one: HandlerStep) -> Step:
    """The event for a step that its handler has begun (docs/durable.md)."""
    took = "" if one.took_s is None else f" after {length(one.took_s)}"
    tries = f", {one.failures} {'try' if one.failures == 1 else 'tries'} failed" if one.failures else ""
    if one.waits:
        return Step(one.began_at, "waiting", f"waits in step {one.title} for {one.text}", jobs=one.jobs)
    error = None
    if one.state == "cancelled" and one.ended_at is None:  # the database does not keep when
        text = f" began, and was later cancelled by the handler{tries}"
    elif one.state == "cancelled":
        text = f": cancelled by the handler{took}{tries}"
    elif one.follow_up is not None:
        text = f": {one.line or ('ended' if one.ended_at else 'began')}{took}{tries}; later {one.state}"
    elif one.state == "no value":
        text = f": {one.line}"
    elif one.state == "done":
        text = f": {_OVER.get(one.kind, 'done')}{took}{tries}"
    elif one.ended_at is not None:
        text, error = f": failed{took}{tries}", one.text or None
    else:
        text, error = f" began, and has no result{tries}", one.text or None
    return Step(one.ended_at or one.began_at, "step", f"step {one.title}{text}", error=error, jobs=one.jobs)


@dataclass(frozen=True, slots=True)
class HandlerStep:
    """One step of a durable handler, in words.

    Attributes:
        name: As operators write it: its name, and from its second use on "#" and the number.
        kind: step, transaction, sleep, signal, message, jobs.
        state: done, failed, cancelled, waits, runs; in doubt: it has begun, and it is not known whether it has
            happened; no value: it has happened, but its value cannot be stored or read; undone; superseded: it has
            followed from an undone step, and a retry repeats it.
        took_s: How many seconds it took. None if it has not ended.
        failures: How many tries have failed.
        text: What it returned, as JSON text; what it waits for; or its error. It is empty if the value is large.
        cut: Whether the value is longer than *text*.
        jobs: The first of the jobs that it has gathered; if some of these have failed, the first of those.
        more_jobs: How many more there are, as far as is known.
        began_at, ended_at: When it began and ended.
        item: What it is for, if it says so and that is not encrypted.
        follow_up, undone_at: The job by which it is undone or superseded, and when it was undone.
    """

    name: str
    kind: str
    state: str
    began_at: datetime | None
    ended_at: datetime | None
    took_s: float | None
    failures: int
    text: str
    cut: bool = False
    jobs: tuple[int, ...] = ()
    more_jobs: int = 0
    item: str | None = None
    follow_up: int | None = None
    undone_at: datetime | None = None

    @property
    def title(self) -> str:
        """Its name, with its item."""
        return self.name if self.item is None else f"{self.name} ({self.item})"

    @property
    def waits(self) -> bool:
        """Whether its job waits in it."""
        return self.state == "waits"

    @property
    def asks(self) -> bool:
        """Whether a person has to say what became of it, once its job has ended."""
        return self.state in ("in doubt", "no value")

    @property
    def line(self) -> str:
        """Its text on one line."""
        if self.state == "done":
            return clean(self.text) + ("…" if self.text else "(large)") * self.cut
        return first_line(self.text) or ""


def steps_of(row: Mapping[str, Any]) -> list[HandlerStep]:
    """The steps of the job in *row*, in their order. `steps` is what `db.queries.operator.job_steps` returns."""
    return [_handler_step(row, step) for step in row.get("steps") or ()]


def _handler_step(row: Mapping[str, Any], step: Mapping[str, Any]) -> HandlerStep:
    began, ended = step["began_at"], step["ended_at"]
    error, text = step["last_error"] or "", step["value"] or ""
    if step.get("needs_answer"):
        problem = "its stored value no longer fits" if step["state"] == "done" else "its value could not be stored"
        state, text = "no value", f"ran, but {problem}" + (f": {error}" if error else "")
    elif step["state"] == "cancelled":
        state, text = "cancelled", ""
    elif step["state"] in ("waiting", "woken"):
        state, text = "waits", _waits_for(step)
    elif step["state"] == "begun" and step["until"] and row["status"] == "queued":
        after = f", after {first_line(error)}" if error else ""
        state, text = "waits", f"its next try, until {_utc(step['until'])}{after}"
    elif step["state"] == "begun":
        doubted = row["reason"] == "in_doubt" or not error
        state, text = "runs" if row["status"] == "running" else "in doubt" if doubted else "failed", error
    elif step["state"] == "failed":
        state, text = "failed", _failed(step)
    else:
        state = step["state"]
        text = "" if text == "null" else "(encrypted)" if text.startswith(encryption.START) else text
        if state != "done" and step["value"] is None:
            text = error
    if step["failed"]:
        jobs, known = [job_id for job_id, *_ in step["failed"]["jobs"]], step["failed"]["count"]
    else:
        jobs, known = (step["jobs"] or [])[:_LINKED], step["jobs_all"] or 0
    return HandlerStep(
        name=f"{step['name']}#{step['number']}" if step["number"] > 1 else step["name"],
        kind=step["kind"],
        state=state,
        began_at=began,
        ended_at=ended,
        took_s=(ended - began).total_seconds() if began and ended else None,
        failures=step["failures"],
        text=text,
        cut=step["cut"],
        jobs=tuple(jobs),
        more_jobs=known - len(jobs),
        **{name: step.get(name) for name in ("item", "follow_up", "undone_at")},
    )


def _waits_for(step: Mapping[str, Any]) -> str:
    """What a step waits for, in words."""
    by = _utc(step["until"]) if step["until"] else ""
    if step["signal"]:
        return f"the signal {step['signal']!r}" + (f", until {by}" if by else "")
    if step["kind"] == "message":
        return f"a message of the topic {step['name']!r}" + (f", until {by}" if by else "")
    if step["jobs"]:
        return f"{step['jobs_all']} jobs" if step["jobs_all"] > 1 else f"job {step['jobs'][0]}"
    return by or "something that the history does not keep"


def _failed(step: Mapping[str, Any]) -> str:
    """Why a step has failed."""
    if (found := step["failed"]) is None:
        return str(step["last_error"] or _FAILED.get(step["kind"], ""))
    some = ", ".join(f"job {job_id} ({kind}) is {status}" for job_id, kind, status in found["jobs"])
    more = found["count"] - len(found["jobs"])
    return f"{found['count']} of {found['total']} jobs failed: {some}" + (f" and {more} more" if more else "")


def _now(row: Mapping[str, Any]) -> Iterator[Step]:
    """The events of the current run, or of the run that was done."""
    if row["started_at"] is None or row["status"] not in ("running", "done"):
        return
    who = f" by worker {row['locked_by']}" if row["locked_by"] else ""
    word = "claimed" if row["status"] == "running" else "started"
    suspect = ", alone" if row["suspect"] else ""
    text = f"attempt {row['attempts']} of {row['max_attempts']} {word}{who}{suspect}"
    yield Step(row["started_at"], "started", text, attempt=row["attempts"], run=row["claims"])
    if row["status"] == "running" and row["locked_until"] is not None:
        yield Step(row["locked_until"], "lease", "its worker's lease expires, unless it is renewed")


def _end(row: Mapping[str, Any]) -> Iterator[Step]:
    at, status = row["finished_at"], row["status"]
    if at is None:
        return
    if status == "done":
        took = f" after {length((at - row['started_at']).total_seconds())}" if row["started_at"] else ""
        yield Step(at, "done", f"done{took}", attempt=row["attempts"], run=row["claims"])
    elif status == "cancelled":
        yield Step(at, "cancelled", _CANCELLED.get(row["reason"] or "", "removed from its queue"))
    else:
        reason = row["reason"] or ""
        sentence = _DEAD.get(reason, "dead: {reason}")
        if reason == "crashes" and not row["max_crashes"]:
            sentence = "dead: a worker died that may have run it, and max_crashes=0 forbids another start"
        yield Step(at, "dead", sentence.format_map(row))


def _unknown(row: Mapping[str, Any], entries: list[Mapping[str, Any]]) -> Iterator[str]:
    known = {_number(entry.get("claims")) for entry in entries if str(entry.get("event")) in _RUNS} - {None}
    if row["status"] in ("running", "done"):
        known.add(row["claims"])
    runs = row["claims"]
    missing = runs - len(known & set(range(1, runs + 1))) if runs <= 10 * KEPT_ENTRIES else runs - len(known)
    if missing > 0:
        only = f" The database keeps only the last {KEPT_ENTRIES} entries." if len(entries) >= KEPT_ENTRIES else ""
        yield (
            f"{missing} of its {runs} claims left no entry here. A claim leaves none if the job is put back before it "
            f"starts, or if it snoozes or waits in a step.{only}"
        )
    if any(str(entry.get("event")) in _RUNS for entry in entries):
        yield "The database keeps the start time of the last run only, while it runs or after it is done."


def _spaced(steps: list[Step]) -> Iterator[Step]:
    before: datetime | None = None
    for step in steps:
        if step.at is None or before is None:
            yield step
        else:
            yield replace(step, after_s=round((step.at - before).total_seconds(), 6))
        before = step.at or before


def _utc(point: datetime) -> str:
    return f"{point.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def _time(text: object) -> datetime | None:
    try:
        found = datetime.fromisoformat(str(text))
    except ValueError:
        return None
    return found if found.tzinfo is not None else None


def _number(value: object) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None
