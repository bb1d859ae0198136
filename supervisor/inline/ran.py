"""The result of running one job in a test."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Ran:
    """How one run of a handler ended, and what state its job is in now.

    Attributes:
        id: The job's id; 0 for a job that is in no database.
        kind: The handler's name in the job.
        attempt: Which attempt it was.
        event: How the run ended: done, failed, snoozed, dead (Cancel, or a payload that does not fit), unknown
            (no handler of that kind is imported), interrupted,
            unavailable (it lacks what it needs), waiting (in a step).
        status: The state of the job after the run: done, queued (it runs again), dead, cancelled.
        reason: Why the job did not succeed, in one word: error, retry, timeout, cancel, need, no_retry, payload,
            result, unknown_kind, unknown_arguments, operator (it was cancelled), committed (its transaction ended it
            before one of its steps), or attempts (it is dead because it has no attempts left).
            None if nothing went wrong.
        error: The text that is stored as the job's error.
        due_in_s: Seconds until the job runs again; None unless it is queued. Retries wait for a partly random time:
            `run` gives the middle of the possible times, `drain` the time that was chosen.
        due_between_s: The shortest and the longest possible wait, in seconds; None unless the job is queued.
        exception: What the handler raised. Raise it to see the whole traceback.
    """

    id: int
    kind: str
    attempt: int
    event: str
    status: str
    reason: str | None = None
    error: str | None = None
    due_in_s: float | None = None
    due_between_s: tuple[float, float] | None = None
    exception: BaseException | None = field(default=None, repr=False, compare=False)
