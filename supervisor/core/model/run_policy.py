"""The policy for how a run ends, in workers and in the test helpers. `decide` is a pure function.

    the handler   it was not told to stop   it was told, or it raised after a request to stop
    returned      succeeded                 by the reason for the stop
    raised        by its exception          by the reason for the stop
    suspended     waits                     waits
    restarted     restarts                  restarts, except after a cancellation or a lost lease, or
                                            with unchanged arguments after a timeout

A handler was *told* if it has read `job.cancelled` as true, if its task was cancelled and it has not called
`Task.uncancel()`, or if its subprocesses were terminated. Only what happened before it returned counts.

Always true: a job is done only if its handler has returned without having been told. If the handler's own transaction
has finished the job, the job never runs again: any other end makes it dead, except for a rejection.

Elsewhere: the inputs (service/worker/state/run.py); the stored outcome for a verdict
(service/worker/running/run_outcome.py); a run whose worker dies (service/parent/workers/recovery/crash_policy.py).
"""

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from math import inf
from typing import Final, Literal, NamedTuple

type StopReason = Literal["timeout", "frozen", "cancel", "drain", "recycle", "lease", "batch"]
"""Why a run was asked to stop.

`frozen` is a timeout that may be another job's fault. `batch` means that the handler stopped for another job.
"""


class Ending(Enum):
    """How the call of a handler has ended."""

    RETURNED = auto()
    RAISED = auto()
    REJECTED = auto()
    """It raised `Reject`."""
    SUSPENDED = auto()
    """It has reached a wait."""
    RESTARTED = auto()
    """It called `job.restart` with other arguments than its own."""
    RESTARTED_UNCHANGED = auto()


class RunVerdict(Enum):
    """What becomes of the job."""

    SUCCEEDED = auto()
    BY_EXCEPTION = auto()
    """The handler's exception decides, as if nobody had asked the run to stop."""
    WAITS = auto()
    RESTARTS = auto()
    TIMED_OUT = auto()
    CANCELLED = auto()
    INTERRUPTED = auto()
    """It runs again, and is not charged."""
    SUSPECT = auto()
    LOST = auto()
    """The run has lost its lease, so nothing is stored for it."""
    DEAD_AFTER_COMMIT = auto()


_STOPPED: Final[frozendict[StopReason, RunVerdict]] = frozendict(
    {
        "timeout": RunVerdict.TIMED_OUT,
        "frozen": RunVerdict.SUSPECT,
        "cancel": RunVerdict.CANCELLED,
        "drain": RunVerdict.INTERRUPTED,
        "recycle": RunVerdict.INTERRUPTED,
        "batch": RunVerdict.INTERRUPTED,
        "lease": RunVerdict.LOST,
    }
)


def decide(stop: StopReason | None, ending: Ending, *, was_told: bool, has_committed: bool) -> RunVerdict:
    """Decide the end of a run. *has_committed* means that the handler's own transaction has finished the job."""
    if ending is Ending.RETURNED and (stop is None or not was_told):
        return RunVerdict.SUCCEEDED
    if has_committed:
        return RunVerdict.SUCCEEDED if ending is Ending.REJECTED else RunVerdict.DEAD_AFTER_COMMIT
    if ending is Ending.SUSPENDED:
        return RunVerdict.WAITS
    if ending is Ending.RESTARTED_UNCHANGED and stop == "timeout":
        return RunVerdict.TIMED_OUT  # or it could begin the same work for ever
    if ending in (Ending.RESTARTED, Ending.RESTARTED_UNCHANGED) and stop not in ("cancel", "lease"):
        return RunVerdict.RESTARTS
    return RunVerdict.BY_EXCEPTION if stop is None else _STOPPED[stop]


class BatchMember(NamedTuple):
    """One job of a batch whose handler has ended.

    Attributes:
        first_read_at: When the handler first read the job's `cancelled`. It is infinite if the handler never did, and
            0 if the handler has finished this job in a transaction of its own.
    """

    stop: StopReason | None
    was_told: bool
    first_read_at: float


def unfinished_in_batch(members: Sequence[BatchMember], *, has_returned: bool) -> list[StopReason | None]:
    """For each of *members*, why the handler may have left its work undone because a job had to stop, or None.

    If the handler raised, that is true of all jobs. If it returned after a timeout or a deploy, it is true of those
    that it had not reached by then. Each run has its own timer, so some may not have been asked to stop yet.
    """
    told = [member for member in members if member.was_told]
    if not told:
        return [None] * len(members)
    reasons = {member.stop for member in members} - {None, "cancel"}
    stopped_at = -inf if not has_returned else _stopped_at(told) if reasons else inf
    shared_reason: StopReason = "timeout" if "timeout" in reasons else "batch"
    return [
        member.stop or shared_reason if member.was_told or member.first_read_at >= stopped_at else None
        for member in members
    ]


def _stopped_at(told: Iterable[BatchMember]) -> float:
    """When the handler first read the flag of a stopped job. One that skips a cancelled job goes on with the others."""
    # A flag that was read before its item's turn, as in `any(job.cancelled for ...)`, says nothing about the item.
    read = [member for member in told if member.first_read_at]
    return min(((member.stop == "cancel", member.first_read_at) for member in read), default=(False, inf))[1]
