"""Puts the stored steps of a job into words, for its story and for the tables of steps.

Texts may quote what handlers and users wrote, so escape them on a page.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.runtime import encryption
from supervisor.runtime.formatting import clean, first_line

_FAILED: Final = {
    "sleep": "its time has passed",
    "signal": "no signal came in time",
    "message": "no message came in time",
}
_LINKED: Final = 10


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
        state, text = "waits", f"its next try, until {utc(step['until'])}{after}"
    elif step["state"] == "begun":
        doubted = row["reason"] == "in_doubt" or not error
        state, text = "runs" if row["status"] == "running" else "in doubt" if doubted else "failed", error
    elif step["state"] == "failed":
        # A handler that may catch InDoubt gets it as the error of its step.
        doubted = row["reason"] == "in_doubt" and error.partition(":")[0] == (row["last_error"] or "").partition(":")[0]
        state, text = "in doubt" if doubted else "failed", _failed(step)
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
    by = utc(step["until"]) if step["until"] else ""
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


def utc(point: datetime) -> str:
    """A point in time as a story's sentences give it."""
    return f"{point.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
