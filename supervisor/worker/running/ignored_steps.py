"""Leaves a job in the queue if its handler would ignore the steps that a workflow has recorded.

Elsewhere: which handlers would (model/recorded_steps.py).
"""

from typing import Final

from supervisor.model.outcome import Outcome
from supervisor.model.recorded_steps import can_continue
from supervisor.model.steps import Waiting
from supervisor.model.transitions import JobEvent
from supervisor.runtime.log import get_logger
from supervisor.worker.state.run import Run

_REASON: Final = "the job has recorded steps, and its handler has none"
_LEAVE: Final = Outcome(JobEvent.SNOOZED, f"{_REASON}. It waits until the workflow is deployed again", 30.0)

log = get_logger("worker")


def leave_unless_replayable(run: Run) -> None:
    """Raise Waiting if the handler of *run* must not be called."""
    origin, handler = run.job.first_origin, run.handler
    if origin is not None and handler is not None and not can_continue(handler, origin):
        log.warning("job.has_steps", reason=_REASON, did="leaves it to a worker that has the workflow")
        run.suspend_outcome = _LEAVE
        raise Waiting
