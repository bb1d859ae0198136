"""A job's states as data: which events can happen in which status, and what each event changes and says.

    queued --claim--> running --done-----------------------------> done
      ^                  |------failed, snoozed, waiting, released, crashed,
      |                  |      suspect, reaped, unknown, ... ---> queued
      |                  |------exhausted, dead, crashed_out, ... -> dead
      |                  '------cancel (queued too) --------------> cancelled
      '------------------------ retry (an operator's command) <---- dead, cancelled

Always true: TRANSITIONS holds every change of a status. An event that is not allowed in a status is an error that names
both. Attempts count failures of the handler, and crashes count deaths of its process. No event adds to both. A job with
a run_at in the future is `queued`: there is no status "scheduled".

Elsewhere: the same table in SQL (`move_jobs()` in db/schema/functions/060_settle.sql; the tests compare the two);
how the end of a handler becomes an event (model/outcome.py); how long a job waits for its retry (model/backoff.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType
from typing import Final, NamedTuple

from supervisor.errors import IllegalMove


class Status(StrEnum):
    """The states of a job. A job is in exactly one of them at any time."""

    QUEUED = "queued"
    RUNNING = "running"
    DONE = "done"
    DEAD = "dead"
    CANCELLED = "cancelled"


class JobEvent(StrEnum):
    """What can happen to a job."""

    CLAIM = "claim"
    DONE = "done"
    FAILED = "failed"
    EXHAUSTED = "exhausted"  # failed, and it was the last attempt
    DEAD = "dead"  # Cancel(), or a payload that does not fit
    SNOOZED = "snoozed"
    WAITING = "waiting"  # left its worker until a time, a signal or other jobs
    RELEASED = "released"  # never started, or its result was lost with the worker
    INTERRUPTED = "interrupted"  # ended early for a reason outside of the job, such as a drain
    CRASHED = "crashed"  # its process died while the job ran alone
    CRASHED_OUT = "crashed_out"  # crashed, and it was the last allowed crash
    SUSPECT = "suspect"  # its process died while several jobs ran
    SUSPECT_OUT = "suspect_out"  # suspect, and its max_crashes is 0
    REAPED = "reaped"  # its lease passed: the parent or the machine was lost
    REAPED_SUSPECT = "reaped_suspect"  # reaped, and it may not have started, or it would be the last allowed crash
    REAPED_OUT = "reaped_out"  # reaped while it ran alone, and it was the last allowed crash
    UNKNOWN = "unknown"  # this worker has no handler for its kind
    UNKNOWN_OUT = "unknown_out"  # unknown, and no worker has had a handler for too long
    EXPIRED = "expired"  # it was too late to start it (start_within)
    UNAVAILABLE = "unavailable"  # what it needs outside of the database is unavailable
    HELD = "held"  # not started, because what it needs is unavailable
    CANCEL = "cancel"
    RETRY = "retry"


@dataclass(frozen=True, slots=True)
class Move:
    """What an event does to a job.

    Attributes:
        to: The status after the event.
        attempts: What is added to the job's attempts.
        crashes: What is added to the job's crashes.
        suspect: Whether the job runs alone next. None leaves this as it is.
        later: Whether run_at moves into the future. Otherwise the job keeps its place in the queue.
        reset: Whether attempts and crashes are set to 0.
    """

    to: Status
    attempts: int = 0
    crashes: int = 0
    suspect: bool | None = None
    later: bool = False
    reset: bool = False


class RunEnd(NamedTuple):
    """All that follows from one way in which a run can end.

    Attributes:
        move: What it does to the job.
        story: How the story of a job tells it. None: it stores no entry.
        log: The level and the name of its log line, if the job is queued again. None: the worker logs none.
        dead_of: Why the job is dead if this end was its last chance. None: the run names the reason.
        on_board: What a scoreboard notes instead, because it has no room for the details of this end.
    """

    move: Move
    story: str | None = None
    log: tuple[str, str] | None = None
    dead_of: str | None = None
    on_board: JobEvent | None = None


# After an end of the handler that did not kill its worker, the job is no suspect.
RUN_ENDS: Final[Mapping[JobEvent, RunEnd]] = {
    JobEvent.DONE: RunEnd(Move(Status.DONE)),
    JobEvent.FAILED: RunEnd(
        Move(Status.QUEUED, suspect=False, later=True),
        "attempt {attempt} failed",
        ("warning", "job.failed"),
        "attempts",
    ),
    JobEvent.DEAD: RunEnd(
        Move(Status.DEAD), "attempt {attempt} failed, and its handler reported that a retry cannot help"
    ),
    JobEvent.SNOOZED: RunEnd(
        Move(Status.QUEUED, attempts=-1, suspect=False, later=True),
        "its handler asked to run it later: not counted",
        ("debug", "job.snoozed"),
    ),
    JobEvent.RELEASED: RunEnd(Move(Status.QUEUED, attempts=-1), "put back before it started"),
    JobEvent.INTERRUPTED: RunEnd(
        Move(Status.QUEUED, attempts=-1),
        "attempt {attempt} was interrupted: not counted",
        ("info", "job.interrupted"),
        "attempts",
    ),
    JobEvent.CRASHED: RunEnd(
        Move(Status.QUEUED, attempts=-1, crashes=+1, later=True),
        "its worker died during attempt {attempt}: counted as a crash, not as an attempt",
    ),
    JobEvent.SUSPECT: RunEnd(
        Move(Status.QUEUED, attempts=-1, suspect=True),
        "its worker died while it ran several jobs: not counted; the job runs alone next",
    ),
    JobEvent.UNKNOWN: RunEnd(
        Move(Status.QUEUED, attempts=-1, later=True),
        "a worker could not run it and put it back",
        ("warning", "job.unknown_kind"),
        "unknown_kind",
    ),
    # A job waits in a step that it has reached, so its failures before that no longer count.
    JobEvent.WAITING: RunEnd(Move(Status.QUEUED, suspect=False, later=True, reset=True), log=("debug", "job.waiting")),
    JobEvent.EXPIRED: RunEnd(Move(Status.CANCELLED, attempts=-1)),
    JobEvent.UNAVAILABLE: RunEnd(
        Move(Status.QUEUED, attempts=-1, suspect=False, later=True),
        "a dependency was unavailable: not counted; the job waited for it to recover",
        ("info", "job.unavailable"),
        "attempts",
        on_board=JobEvent.INTERRUPTED,
    ),
    JobEvent.HELD: RunEnd(Move(Status.QUEUED, attempts=-1, later=True), on_board=JobEvent.RELEASED),
}
"""The events that a run may report to the database. Only the database knows a job's counts. So it decides itself when
`failed` becomes `exhausted`, `crashed` `crashed_out`, `suspect` `suspect_out`, and `unknown` `unknown_out`."""

TRANSITIONS: Final[Mapping[tuple[Status, JobEvent], Move]] = MappingProxyType(
    {
        (Status.QUEUED, JobEvent.CLAIM): Move(Status.RUNNING, attempts=+1),
        (Status.QUEUED, JobEvent.CANCEL): Move(Status.CANCELLED),
        (Status.QUEUED, JobEvent.EXPIRED): Move(Status.CANCELLED),
        **{(Status.RUNNING, event): end.move for event, end in RUN_ENDS.items()},
        (Status.RUNNING, JobEvent.EXHAUSTED): Move(Status.DEAD),
        (Status.RUNNING, JobEvent.CRASHED_OUT): Move(Status.DEAD, attempts=-1, crashes=+1),
        (Status.RUNNING, JobEvent.SUSPECT_OUT): Move(Status.DEAD, attempts=-1, crashes=+1),
        (Status.RUNNING, JobEvent.REAPED_SUSPECT): Move(Status.QUEUED, attempts=-1, suspect=True),
        (Status.RUNNING, JobEvent.REAPED): Move(Status.QUEUED, attempts=-1, crashes=+1, later=True),
        (Status.RUNNING, JobEvent.REAPED_OUT): Move(Status.DEAD, attempts=-1, crashes=+1),
        (Status.RUNNING, JobEvent.UNKNOWN_OUT): Move(Status.DEAD, attempts=-1),
        (Status.RUNNING, JobEvent.CANCEL): Move(Status.CANCELLED),
        (Status.DEAD, JobEvent.RETRY): Move(Status.QUEUED, suspect=False, reset=True),
        (Status.CANCELLED, JobEvent.RETRY): Move(Status.QUEUED, suspect=False, reset=True),
    }
)


def apply(status: Status, event: JobEvent) -> Move:
    """What *event* does to a job in *status*.

    Raises:
        IllegalMove: The event is not allowed in this status.
    """
    move = TRANSITIONS.get((status, event))
    if move is None:
        raise IllegalMove(status, event, [known for start, known in TRANSITIONS if start == status])
    return move
