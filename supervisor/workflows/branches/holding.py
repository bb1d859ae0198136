"""Holds a job that inferred replay began, and that the engine cannot replay with the handler's present code.

Any other job would be dead. This one did nothing wrong, so it goes back to the queue with the reason as its error. It
continues once the handler has been ported.

Always true: a held job uses no attempt, starts no failure handler, and runs no step.

Elsewhere: which steps count (journal/adopted.py); when a run is held (`Conductor.reject`).
"""

from typing import Final

from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.steps import HELD_PREFIX
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import get_logger
from supervisor.errors import InvalidStep

_RETRY_AFTER_S: Final = 60.0
_REMEDY: Final = "The job waits until the handler can continue it (docs/upgrades.md#jobs-that-inferred-replay-began)"

_without_steps: Final[dict[tuple[int, float], Outcome]] = {}

log = get_logger("worker")


def hold(job: ClaimedJob, error: InvalidStep, *, has_steps: bool) -> Outcome:
    """Return the outcome that holds *job*, instead of failing it with *error*."""
    log.warning("job.held", step=error.step, reason=error.reason, did="leaves it in the queue")
    outcome = Outcome(JobEvent.SNOOZED, f"{HELD_PREFIX} {error}. {_REMEDY}", _RETRY_AFTER_S)
    if not has_steps:
        _without_steps[job.id, job.created_at] = outcome
    return outcome


def held_before(job: ClaimedJob) -> Outcome | None:
    """Return how this process has held *job* without steps. Calling its handler again would only repeat its effects."""
    return _without_steps.get((job.id, job.created_at))
