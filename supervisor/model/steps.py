"""Names and limits of the steps of a durable job.

Elsewhere: what a handler can call (job.py); how steps run (worker/steps.py).
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

T = TypeVar("T")

WAITS: Final = ("sleep", "signal", "jobs")
"""The kinds of steps in which a job waits."""
STEP_KINDS: Final = ("step", "transaction", *WAITS)
MAX_STEP_NAME_BYTES: Final = 512
MAX_STEP_BYTES: Final = 1024 * 1024
MAX_GATHERED: Final = 10_000
MAX_GATHERED_BYTES: Final = 16 * 1024 * 1024
PARENT_HEADER: Final = "supervisor-parent-job"
"""The header of a gathered job, with the id of the job that gathers it. A gathered job's result is always kept."""
GATHERED_FOR_S: Final = 30 * 86_400.0
"""How long the result of a gathered job is kept if its handler has no `result_for`."""

inside_step: Final[ContextVar[str | None]] = ContextVar("step", default=None)


def current_step() -> str | None:
    """The name of the step whose function or transaction the caller runs in. None if it is in none."""
    return inside_step.get()


class Waiting(BaseException):
    """Ends a run whose job waits in a step. The job goes on later, in another run.

    It passes through `except Exception`. Code in `finally` runs, as at any other end.
    """


@dataclass(frozen=True, slots=True)
class Found(Generic[T]):
    """What the `find` function of a step returns if the step has happened, and its value is or may be None."""

    value: T
