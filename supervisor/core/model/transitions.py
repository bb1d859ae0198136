"""The state machine of a job: which events are allowed in each status, and what each event changes.

    queued --claim--> running --done-----------------------------> done
      ^                  |------failed, snoozed, waiting, released, crashed,
      |                  |      suspect, reaped, unknown, ... ---> queued
      |                  |------exhausted, dead, crashed_out, ... -> dead
      |                  '------cancel (queued too) --------------> cancelled
      '------------------------ retry (an operator's command) <---- dead, cancelled

Always true: TRANSITIONS lists every change of status, and any other event raises IllegalMove. Attempts count failures
of the handler, and crashes count deaths of its process. No event increments both. There is no status "scheduled": a job
with a future run_at is `queued`.

Elsewhere: the same table in SQL (`move_jobs()` in core/db/schema/functions/060_settle.sql; the tests compare the two);
which event a handler's exception causes (core/model/outcome.py); the delay before a retry (core/model/backoff.py).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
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
    EXHAUSTED = "exhausted"  # failed on its last attempt
    DEAD = "dead"  # raised Cancel, or failed in a way that a retry cannot fix
    REJECTED = "rejected"  # dead, with the reason that `Reject` gives
    SNOOZED = "snoozed"
    WAITING = "waiting"  # a workflow is suspended until a time, a signal, a message or its child jobs
    RELEASED = "released"  # never started, or its result was lost with the worker
    INTERRUPTED = "interrupted"  # stopped for an external reason, such as a drain
    CRASHED = "crashed"  # its process died while the job ran alone
    CRASHED_OUT = "crashed_out"  # crashed, and reached max_crashes
    SUSPECT = "suspect"  # its process died while several jobs ran
    SUSPECT_OUT = "suspect_out"  # suspect, and its max_crashes is 0
    REAPED = "reaped"  # its lease expired: the parent or the machine was lost
    REAPED_SUSPECT = "reaped_suspect"  # reaped, but it may not have started, or this would be its last crash
    REAPED_OUT = "reaped_out"  # reaped while it ran alone, and reached max_crashes
    UNKNOWN = "unknown"  # this worker has no handler for its kind
    UNKNOWN_OUT = "unknown_out"  # unknown, and no worker has had a handler for too long
    EXPIRED = "expired"  # not started before its start_within passed
    UNAVAILABLE = "unavailable"  # the handler raised Unavailable: a dependency is down
    HELD = "held"  # not started, because a dependency is down
    CANCEL = "cancel"
    RETRY = "retry"


@dataclass(frozen=True, slots=True)
class Move:
    """The effect of an event on a job.

    Attributes:
        to: The status after the event.
        attempts: Added to the job's attempts.
        crashes: Added to the job's crashes.
        suspect: Whether the job runs alone next. None leaves the flag unchanged.
        later: Whether run_at moves into the future. Otherwise the job keeps its position in the queue.
        reset: Whether attempts and crashes are set to 0.
    """

    to: Status
    attempts: int = 0
    crashes: int = 0
    suspect: bool | None = None
    later: bool = False
    reset: bool = False


class RunEnd(NamedTuple):
    """How one outcome of a run is applied and reported.

    Attributes:
        move: The effect on the job.
        history_text: The text in the job's event history, or None for no entry.
        log: The level and the event name to log if the job is queued again, or None.
        dead_reason: The reason to report if this outcome makes the job dead. None means that the run supplies it.
        scoreboard_event: The event to record on the scoreboard instead, which has no room for this outcome's details.
    """

    move: Move
    history_text: str | None = None
    log: tuple[str, str] | None = None
    dead_reason: str | None = None
    scoreboard_event: JobEvent | None = None


# `suspect=False`: a handler that has run without killing its worker is no longer a suspect.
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
        ("warning", "job.interrupted"),
    ),
    JobEvent.UNKNOWN: RunEnd(
        Move(Status.QUEUED, attempts=-1, later=True),
        "a worker could not run it and put it back",
        ("warning", "job.unknown_kind"),
        "unknown_kind",
    ),
    # The workflow has made progress by reaching this step, so its earlier failures no longer count.
    JobEvent.WAITING: RunEnd(Move(Status.QUEUED, suspect=False, later=True, reset=True), log=("debug", "job.waiting")),
    JobEvent.EXPIRED: RunEnd(Move(Status.CANCELLED, attempts=-1)),
    JobEvent.UNAVAILABLE: RunEnd(
        Move(Status.QUEUED, attempts=-1, suspect=False, later=True),
        "a dependency was unavailable: not counted; the job waited for it to recover",
        ("info", "job.unavailable"),
        "attempts",
        scoreboard_event=JobEvent.INTERRUPTED,
    ),
    JobEvent.HELD: RunEnd(Move(Status.QUEUED, attempts=-1, later=True), scoreboard_event=JobEvent.RELEASED),
}
"""The events that a run may report. Only the database knows a job's counts, so it decides when `failed` becomes
`exhausted`, and when `crashed`, `suspect` and `unknown` become their `_out` variants.
"""

TRANSITIONS: Final[Mapping[tuple[Status, JobEvent], Move]] = frozendict(
    {
        (Status.QUEUED, JobEvent.CLAIM): Move(Status.RUNNING, attempts=+1),
        (Status.QUEUED, JobEvent.CANCEL): Move(Status.CANCELLED),
        (Status.QUEUED, JobEvent.EXPIRED): Move(Status.CANCELLED),
        **{(Status.RUNNING, event): end.move for event, end in RUN_ENDS.items()},
        (Status.RUNNING, JobEvent.EXHAUSTED): Move(Status.DEAD),
        (Status.RUNNING, JobEvent.REJECTED): Move(Status.CANCELLED),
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
    """Return the effect of *event* on a job in *status*.

    Raises:
        IllegalMove: The event is not allowed in this status.
    """
    move = TRANSITIONS.get((status, event))
    if move is None:
        raise IllegalMove(status, event, [allowed for from_status, allowed in TRANSITIONS if from_status == status])
    return move
