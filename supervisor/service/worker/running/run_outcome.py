"""Turns the verdict on a run whose handler has raised into the outcome that is stored.

Elsewhere: the verdict (core/model/run_policy.py); a handler that returns (`Run.returned`).
"""

import asyncio
import json
from contextlib import suppress
from dataclasses import replace
from typing import Final

from supervisor.core.db.connections.pool_limits import PoolExhausted
from supervisor.core.model.job_timeout import effective_timeout
from supervisor.core.model.outcome import RECYCLED, REJECTED, WORKER_FROZEN_ERROR, Outcome, Reject, decisive_error
from supervisor.core.model.retry_on import apply_retry_rules
from supervisor.core.model.run_policy import Ending, RunVerdict, StopReason, decide
from supervisor.core.model.steps import WHEN_DEAD_SOURCE_JOB_HEADER, is_wait
from supervisor.core.model.transitions import JobEvent
from supervisor.errors import LeaseLost
from supervisor.service.worker.services.features import reclassify
from supervisor.service.worker.state.run import Run
lazy from supervisor.workflows.values.stand_ins import NotKept, probing

_INTERRUPTIONS: Final[dict[StopReason | None, str]] = {
    "drain": "interrupted: its worker had to stop",
    "recycle": RECYCLED,
    "batch": "interrupted: another job of its batch had to stop",
}


def failure_of(run: Run, outcome: Outcome, error: BaseException) -> BaseException | None:
    """The exception to pass to the error hooks for a run that raised *error*, or None if the attempt did not fail."""
    has_failed = run.finished or (outcome.event in (JobEvent.FAILED, JobEvent.DEAD) and outcome.reason != "retry")
    if not has_failed or outcome.reason == REJECTED:
        return None
    if run.stop_reason == "timeout":
        timeout_error = TimeoutError((outcome.error or "").partition("\n")[0]).with_traceback(error.__traceback__)
        timeout_error.__cause__ = error
        return timeout_error
    return error if run.stop_reason is None or run.finished else None


def outcome_of_error(run: Run, error: BaseException) -> Outcome:
    """The outcome of a run whose handler raised *error*.

    A commit of the handler is left to `Run.revoked_success`, because an error hook may still make one.
    """
    run.ending = _ending_of(run, error)
    match decide(run.stop_reason, run.ending, was_told=run.was_told, has_committed=False):
        case RunVerdict.WAITS if run.suspend_outcome is not None:
            return run.suspend_outcome
        case RunVerdict.TIMED_OUT:
            return _timeout_outcome(run)
        case RunVerdict.CANCELLED if isinstance(error, asyncio.CancelledError):
            return Outcome.failed(error).with_stack(run.stack)
        case RunVerdict.SUSPECT:
            return Outcome(JobEvent.SUSPECT, WORKER_FROZEN_ERROR, reason="killed")
        case RunVerdict.INTERRUPTED:
            return Outcome(JobEvent.INTERRUPTED, _INTERRUPTIONS[run.stop_reason], reason="interrupted")
        case _:  # the database cancels a cancelled job whatever its outcome, and keeps the handler's own error
            return _outcome_by_exception(run, error)


def _ending_of(run: Run, error: BaseException) -> Ending:
    if run.suspend_outcome is not None and is_wait(error):
        return Ending.SUSPENDED
    return Ending.REJECTED if isinstance(decisive_error(error), Reject) and _may_reject(run) else Ending.RAISED


def _may_reject(run: Run) -> bool:
    """False for a compensation or a `when_dead` handler. If one of them gives up, that must not go unnoticed."""
    return WHEN_DEAD_SOURCE_JOB_HEADER not in json.loads(run.job.headers)


def _timeout_outcome(run: Run) -> Outcome:
    if run.progress_extension is not None and run.deadline < run.progress_extension.max_deadline:
        outcome = Outcome.stalled(run.progress_extension.seconds).with_stack(run.stack)
    else:
        timeout = effective_timeout(run.job.timeout_s, run.handler, run.job.headers)
        outcome = Outcome.timed_out(timeout or 0.0).with_stack(run.stack)
    if run.task_rules is not None:  # same outcome as after a kill, so that the failure handler sees the timeout
        return outcome
    return reclassify(run, _apply_handler_rules(run, outcome, TimeoutError()), TimeoutError())


def _outcome_by_exception(run: Run, error: BaseException) -> Outcome:
    if isinstance(error, LeaseLost) and any(member.job.id == error.job_id for member in run.batch_runs or (run,)):
        # The run's transaction was rolled back. If the session has only moved, this worker still holds the job and
        # releases it. A LeaseLost for some other job, whose `Job` the handler kept, is an ordinary failure.
        return Outcome(JobEvent.INTERRUPTED, reason="lease_lost")
    if isinstance(error, PoolExhausted) and error.held_only_by_others and run.job.attempt < run.job.max_attempts:
        return Outcome(JobEvent.SNOOZED, None, 0.0)  # the job would be repeated anyway, and is not at fault
    if run.step_calls is None:
        outcome = reclassify(run, _apply_handler_rules(run, Outcome.from_exception(error), error), error)
    else:
        outcome = _workflow_outcome(run, error)
    return replace(outcome, reason="cancel") if outcome.reason == REJECTED and not _may_reject(run) else outcome


def _workflow_outcome(run: Run, error: BaseException) -> Outcome:
    """The outcome of a run with steps. *error* may be replayed from a recorded step, and lack some attributes."""
    with probing():
        outcome = Outcome.from_exception(error)
        with suppress(NotKept):
            outcome = reclassify(run, _apply_handler_rules(run, outcome, error), error)
    if run.diverged and outcome.reason in ("step", "error", "no_retry"):
        outcome = replace(outcome, diverged=True)
    if run.handled_failed_step is None:
        return outcome
    if outcome.event != JobEvent.DEAD:
        return Outcome.raised_after_handled_step(error, run.handled_failed_step, run.job.id)
    # The other errors have their own remedy, or are the application's message, which is stored as it is.
    invites_retry = outcome.reason in ("signal", "message", "jobs", "no_retry")
    return outcome.with_handled_step_note(run.handled_failed_step, run.job.id) if invites_retry else outcome


def _apply_handler_rules(run: Run, outcome: Outcome, error: BaseException) -> Outcome:
    """Apply the handler's `retry_on` rules to *outcome*. Exceptions that specify their own outcome are unaffected."""
    rules = run.handler.retry_on if run.handler is not None else None
    return apply_retry_rules(outcome, error, rules, run.job.attempt) if rules else outcome
