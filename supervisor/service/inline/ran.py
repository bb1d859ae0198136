"""The result of running one job in a test."""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Ran:
    """The outcome of one run of a handler in a test, and the resulting state of its job.

    Attributes:
        id: The job's id, or 0 if the job ran without a database.
        kind: The job's kind.
        attempt: The attempt number.
        event: The outcome of the run: `done`, `failed`, `snoozed`, `dead` (for example after `Cancel`, `Reject` or an
            invalid payload), `unknown` (no handler for the kind is imported), `interrupted`, `unavailable` (a
            dependency is down), or `waiting` (the workflow is waiting).
        status: The job's status after the run: `done`, `queued` (it will run again), `dead` or `cancelled`.
        reason: A code for why the job did not succeed, or `None` if nothing went wrong. Examples are `error`, `retry`,
            `timeout`, `cancel`, `need`, `no_retry`, `payload`, `result`, `unknown_kind`, `unknown_arguments`,
            `rejected`, `operator` (the job was cancelled), `committed` (its transaction completed the job before a
            later step), and `attempts` (no attempts are left).
        error: The text that is stored as the job's error.
        due_in_s: The seconds until the job runs again, or `None` if it is not queued. Retry delays include jitter, so
            `run` reports the midpoint of the possible delays, and `drain` reports the actual delay.
        due_between_s: The shortest and longest possible delay in seconds, or `None` if the job is not queued.
        state: The last value that this run passed to `job.set_state`, as JSON data, or `None`.
        exception: The exception that the handler raised. Re-raise it to see the full traceback.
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
    state: Any = None
    exception: BaseException | None = field(default=None, repr=False, compare=False)
