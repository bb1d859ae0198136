"""Describes a job's recorded steps for display, in its event history and in tables of steps.

The texts may contain input from handlers and users, so escape them in HTML.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.core.model.steps import CALL_WAIT_PREFIX
from supervisor.core.runtime import encryption
from supervisor.core.runtime.formatting import clean, first_line

_TIMEOUT_TEXTS: Final = {
    "sleep": "its timer expired",
    "signal": "timed out waiting for a signal",
    "message": "timed out waiting for a message",
}
_MAX_LINKED_JOBS: Final = 10
_CALL_WAIT_TEXT: Final = "a call that may still take effect (compensate_after):"


@dataclass(frozen=True, slots=True)
class HandlerStep:
    """One step of a workflow, described for display.

    Attributes:
        name: The name that commands accept. From the second use of a name onwards, it ends in "#" and the number.
        kind: One of step, transaction, sleep, signal, message and jobs.
        state: One of done, failed, cancelled, waits, runs, in doubt (it started, and may or may not have taken effect),
            no value (it ran, but its result cannot be stored or read), undone (it was compensated) and superseded (it
            followed a compensated step, so a retry repeats it).
        took_s: The duration in seconds, or None if the step has not finished.
        failures: The number of failed attempts.
        text: The step's result as JSON text, what it is waiting for, or its error. Empty if the result is large.
        cut: Whether *text* is truncated.
        jobs: The ids of the step's first child jobs. If any child jobs failed, only failed ones are listed.
        more_jobs: The number of further child jobs, as far as it is known.
        began_at, ended_at: When the step started and finished.
        item: The step's `item`, if it has one that is not encrypted.
        follow_up, undone_at: The failure handler job that compensated or superseded the step, and the time of the
            compensation.
        has_child_in_doubt: Whether this gather has an interrupted child job that has not been reversed.
        outcome: How a superseded step had ended: done, failed, cancelled or in doubt.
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
    has_child_in_doubt: bool = False
    outcome: str | None = None

    @property
    def title(self) -> str:
        """The step's name, followed by its item if it has one."""
        return self.name if self.item is None else f"{self.name} ({self.item})"

    @property
    def shown_state(self) -> str:
        """The state in the words of the manual. JSON has `state`."""
        if self.state != "undone":
            return self.outcome or self.state
        return "child in doubt" if self.has_child_in_doubt else "compensated"

    @property
    def waits(self) -> bool:
        """Whether the job is waiting in this step."""
        return self.state == "waits"

    @property
    def waits_for_call(self) -> bool:
        """Whether this is a compensation that is paused by `compensate_after`."""
        return self.waits and self.text.startswith(_CALL_WAIT_TEXT)

    @property
    def timed_out(self) -> bool:
        """Whether this is a wait, or a block with a timeout, whose time ran out."""
        return self.state == "failed" and (self.kind == "sleep" or self.text == _TIMEOUT_TEXTS.get(self.kind))

    @property
    def asks(self) -> bool:
        """Whether an operator must supply the step's outcome (`answer_step`) once the job has stopped."""
        return self.state in ("in doubt", "no value")

    @property
    def line(self) -> str:
        """The step's `text`, shortened to one line."""
        if self.state == "done" and self.kind == "jobs" and self.text.startswith('[["') and not self.cut:
            results = (f"{kind}: {json.dumps(value, ensure_ascii=False)}" for kind, value in json.loads(self.text))
            return clean(", ".join(results))
        if self.state == "done":
            return clean(self.text) + ("…" if self.text else "(large)") * self.cut
        return first_line(self.text) or ""


def steps_of(row: Mapping[str, Any]) -> list[HandlerStep]:
    """Return the steps of the job in *row*, in order.

    `row["steps"]` must be the result of `db.queries.operator.job_steps`.
    """
    return [_handler_step(row, step) for step in row.get("steps") or ()]


def _handler_step(row: Mapping[str, Any], step: Mapping[str, Any]) -> HandlerStep:
    began, ended = step["began_at"], step["ended_at"]
    error, text = step_error(step) or "", step["value"] or ""
    outcome = _outcome(step) if step["state"] == "superseded" else None
    if outcome == "cancelled" and ended is None and (left_at := step.get("left_at")):
        ended = min(left_at, row.get("finished_at") or left_at)
    if step.get("needs_answer"):
        problem = (
            "its recorded result is no longer valid" if step["state"] == "done" else "its result could not be stored"
        )
        state, text = "no value", f"ran, but {problem}" + (f": {error}" if error else "")
    elif step["state"] == "cancelled":
        state, text = "cancelled", ""
    elif step["state"] in ("waiting", "woken") and row["status"] == "cancelled":
        state, text, ended = "cancelled", "", ended or row.get("finished_at")
    elif step["state"] in ("waiting", "woken"):
        state, text = "waits", _postponed_wait_text(step) if step.get("postponed_to") else _wait_text(step)
    elif (call_wait := call_wait_text(step)) and row["status"] in ("queued", "cancelled"):
        state, text = ("waits", call_wait) if row["status"] == "queued" else ("cancelled", "")
    elif step["state"] == "begun" and step["until"] and row["status"] == "queued":
        suffix = f", after {first_line(error)}" if error else ""
        state, text = "waits", f"its next attempt, until {format_utc(step['until'])}{suffix}"
    elif step["state"] == "begun":
        is_in_doubt = row["reason"] == "in_doubt" or not error
        stopped_state = "in doubt" if is_in_doubt else "failed"
        state = "runs" if row["status"] == "running" else stopped_state
        text = error
    elif step["state"] == "failed":
        # A handler that may catch InDoubt gets it as the error of its step.
        is_in_doubt = (
            row["reason"] == "in_doubt" and error.partition(":")[0] == (row["last_error"] or "").partition(":")[0]
        )
        state, text = "in doubt" if is_in_doubt else "failed", _failure_text(step)
    else:
        state = step["state"]
        if text == "null":
            text = ""
        elif text.startswith(encryption.START):
            text = "(encrypted)"
        if state != "done" and step["value"] is None:
            text = error
        if step["failed"] or outcome == "failed":
            text = _failure_text(step)
    if step["failed"]:
        jobs, job_count = [job_id for job_id, *_ in step["failed"]["jobs"]], step["failed"]["count"]
    else:
        jobs, job_count = (step["jobs"] or [])[:_MAX_LINKED_JOBS], step["jobs_all"] or 0
    label = f"{step['name']}#{step['number']}" if step["number"] > 1 else step["name"]
    return HandlerStep(
        name=label,
        kind=step["kind"],
        state=state,
        began_at=began,
        ended_at=ended,
        took_s=(ended - began).total_seconds() if began and ended else None,
        failures=step["failures"],
        text=text,
        cut=step["cut"],
        jobs=tuple(jobs),
        more_jobs=job_count - len(jobs),
        has_child_in_doubt=(label, step.get("undone_at")) in row.get("gathers_in_doubt", ()),
        outcome=outcome,
        **{name: step.get(name) for name in ("item", "follow_up", "undone_at")},
    )


def _outcome(step: Mapping[str, Any]) -> str:
    """What had become of a step when the job ended."""
    if step["own_state"] == "begun":
        return "failed" if step_error(step) else "in doubt"
    return "cancelled" if step["own_state"] in ("waiting", "woken") else str(step["own_state"])


def step_error(step: Mapping[str, Any]) -> str | None:
    """The error of the step's last failed attempt. The same column may instead have a note about a compensation."""
    error: str | None = step["last_error"]
    return None if error and error.startswith(CALL_WAIT_PREFIX) else error


def call_wait_text(step: Mapping[str, Any]) -> str | None:
    """What the step of a compensation waits for, if it is paused by `compensate_after`."""
    note = step["last_error"] or ""
    if step["state"] != "begun" or not step["until"] or not note.startswith(CALL_WAIT_PREFIX):
        return None
    return f"{_CALL_WAIT_TEXT}{note.removeprefix(CALL_WAIT_PREFIX)}, until {format_utc(step['until'])}"


def _wait_text(step: Mapping[str, Any]) -> str:
    deadline = format_utc(step["until"]) if step["until"] else ""
    if step["signal"]:
        return f"the signal {step['signal']!r}" + (f", until {deadline}" if deadline else "")
    if step["kind"] == "message":
        return f"a message on the topic {step['name']!r}" + (f", until {deadline}" if deadline else "")
    if step["jobs"]:
        return f"{step['jobs_all']} jobs" if step["jobs_all"] > 1 else f"job {step['jobs'][0]}"
    return deadline or "an event that was not recorded"


def _postponed_wait_text(step: Mapping[str, Any]) -> str:
    """What a step waits for if an operator has postponed its job."""
    time = format_utc(step["postponed_to"])
    if step["state"] == "woken":
        return f"{time}, to which the job was postponed. Its own wait is over"
    return f"{_wait_text(step)}. The job was postponed, and does not resume before {time}"


def _failure_text(step: Mapping[str, Any]) -> str:
    if (failed_jobs := step["failed"]) is None:
        return str(step["last_error"] or _TIMEOUT_TEXTS.get(step["kind"], ""))
    examples = ", ".join(f"job {job_id} ({kind}) is {status}" for job_id, kind, status in failed_jobs["jobs"])
    omitted = failed_jobs["count"] - len(failed_jobs["jobs"])
    return f"{failed_jobs['count']} of {failed_jobs['total']} jobs failed: {examples}" + (
        f" and {omitted} more" if omitted else ""
    )


def format_utc(moment: datetime) -> str:
    """Format a time for the event history."""
    return f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
