"""Finishes a run that has used steps.

    the handler returns    other branches continue until they finish or wait, and the waiting ones are cancelled
    the handler raises     running steps finish and are recorded, no new step starts, and the branches are cancelled
    the run is stopped     everything is cancelled immediately

If a step's error failed the attempt, the step is marked so that the next attempt retries it. It is not marked if the
handler has acted on the error, because the job would then take both the failure path and the success path.

Always true: the run ends only when none of its steps is still running, in a task or a thread. Until then it keeps its
slot and its lease, and the parent process kills the worker if the run exceeds its timeout.

Elsewhere: halting a run (conductor.py, cancellation.py); a marked error that was in fact handled (replay.py).
"""

import asyncio
import time
from contextlib import suppress
from typing import Final

from supervisor.core.model.outcome import Cancel, Outcome, decisive_error
from supervisor.core.model.run_policy import RunVerdict
from supervisor.core.model.steps import Afresh, is_wait
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.causes import any_cause, is_caused_by, with_causes
from supervisor.core.runtime.log import get_logger
from supervisor.errors import InvalidStep
from supervisor.workflows.branches import repeated_jobs
from supervisor.workflows.branches.conductor import Closed, Conductor
from supervisor.workflows.branches.progress import AT_ONCE
from supervisor.workflows.branches.tree import has_step_after_error, upwards
from supervisor.workflows.calls.restart import RestartCall
from supervisor.workflows.journal.call import CANCELLED, READ_IN_STEP, Call, Timer, Unsure
from supervisor.workflows.journal.origin import FORGOTTEN
lazy from supervisor.workflows.calls.steps import WorkerSteps

_MIN_POLL_S: Final = 0.002
_GAVE_UP_EARLY: Final = "the job recorded this step next, but the replay did not reach it, because it raised"

log = get_logger("worker")


def needs_no_cleanup(steps: WorkerSteps) -> bool:
    """Return whether the handler, which has returned, left nothing to clean up."""
    conductor = steps.conductor
    if not conductor.is_idle or conductor.journal.wanted is not None or conductor.outliving_futures:
        return False
    if steps.unread_error() is not None or (conductor.notes.reports and conductor.notes.reports.has_unstored_state):
        return False
    return steps.requested_restart is None and steps.unawaited.error(at_the_end=True) is None


async def end(steps: WorkerSteps, error: BaseException | None) -> BaseException | None:
    """Finish the run after its handler returned or raised *error*. Return the exception to raise, or None."""
    conductor, run = steps.conductor, steps.run
    tree = conductor.tree
    tree.root.ended = True
    restart = steps.requested_restart if error is None or is_wait(error) else None
    if error is None or restart is not None:
        conductor.closing = True
        if (missing_await := steps.unawaited.error()) is not None:
            conductor.halt(missing_await)
    else:
        conductor.cancels_steps = not isinstance(error, Exception) and conductor.halted is None
        conductor.halt(error)
    await _wait_until_quiescent(conductor)
    if _gave_up_early(conductor) and (skipped := conductor.journal.skipped()):
        cause, conductor.halted = conductor.halted, None
        conductor.halt(Unsure(skipped[0], f"{_GAVE_UP_EARLY} {type(cause).__name__}. {READ_IN_STEP}"))
    if (reports := conductor.notes.reports) is not None:
        was_stopped = run.stop_reason is not None or run.suspend_outcome is AT_ONCE
        with suppress(asyncio.CancelledError):  # they have been stored, and `stop_reason` decides about the run
            await reports.flush_at_end(was_cut_short=was_stopped or conductor.rejection is not None)
    if tree.enqueued:
        await repeated_jobs.check(conductor)
    final_error = conductor.halted
    if (
        isinstance(final_error, Closed)
        and (unread_error := steps.unread_error()) is not None
        and not is_wait(unread_error)
    ):
        final_error = error = conductor.halted = unread_error
    if restart is not None and restart.survives_stop and _is_halted_by_stop(conductor):
        final_error = Closed()
    if run.stop_reason is not None and not isinstance(final_error, Closed):
        run.suspend_outcome = None
        final_error = error if error is not None and not is_wait(error) else asyncio.CancelledError()
    elif isinstance(final_error, Closed):
        final_error = steps.unawaited.error(at_the_end=True)
        if final_error is None and restart is not None:
            final_error = await _restart(steps, restart)
    elif final_error is not None and not is_wait(final_error):
        run.diverged = _has_diverged(conductor, final_error)
        await _mark_steps_for_retry(steps, final_error, by_handler=final_error is error)
        final_error = steps.explained(final_error, by_handler=final_error is error)
    steps.unawaited.close()
    if final_error is None:  # middleware may have steps of its own
        conductor.halted, conductor.closing = None, False
        del conductor.unwinding
    tree.root.ended = False
    return final_error


def _is_halted_by_stop(conductor: Conductor) -> bool:
    return conductor.run.stop_reason is not None and isinstance(conductor.halted, asyncio.CancelledError)


def _gave_up_early(conductor: Conductor) -> bool:
    """Return whether the handler has raised Cancel or Reject while it only replayed, and not as a step's error."""
    error = conductor.halted
    if error is None or not isinstance(decisive_error(error), Cancel) or conductor.run.stop_reason is not None:
        return False
    return not (_did_new_work(conductor) or any(is_caused_by(error, call.error) for call in conductor.failed))


def _has_diverged(conductor: Conductor, error: BaseException) -> bool:
    """Return whether the run fails because the engine refuses its code or a value, and not because of its work.

    That is also the case if the code between the steps raises at a point that an earlier run has passed.
    """
    if isinstance(decisive_error(error), InvalidStep):
        return True
    if _did_new_work(conductor) or not conductor.journal.skipped(with_retries=True):
        return False
    return not any(is_caused_by(error, call.error) for call in conductor.failed)


def _did_new_work(conductor: Conductor) -> bool:
    """Return whether the run may have done more than to replay recorded outcomes."""
    return not conductor.loaded or conductor.journal.count > conductor.journal.last_recorded_event


async def _wait_until_quiescent(conductor: Conductor) -> None:
    """Wait until nothing in the run is still executing."""
    tree, since = conductor.tree, time.monotonic()
    if conductor.task is not None or tree.others or conductor.has_work():
        conductor.poke()
    elif not (conductor.running or conductor.outliving_futures):
        return
    while True:
        if not conductor.unwinding.begun:
            since = time.monotonic()
        if conductor.task is None and not (tree.others or conductor.running or conductor.outliving_futures):
            return
        try:
            if conductor.task is not None:
                await asyncio.wait([conductor.task])
            else:
                await asyncio.sleep(
                    min(0.05, max(_MIN_POLL_S, (time.monotonic() - since) / 10)) if _needs_polling(conductor) else 0
                )
        except asyncio.CancelledError as cancelled:
            conductor.cancels_steps = True
            conductor.halt(cancelled)
            conductor.poke()


def _needs_polling(conductor: Conductor) -> bool:
    """Return whether the remaining work needs more than one iteration of the event loop."""
    return not any(
        branch.task and (branch.awaits is None or branch.awaits.done()) for branch in list(conductor.tree.others)
    )


async def _restart(steps: WorkerSteps, restart: RestartCall) -> BaseException:
    """Store *restart* if it takes effect, and return the exception that ends the run."""
    run = steps.run
    if run.verdict(restart.ending) is not RunVerdict.RESTARTS:
        return asyncio.CancelledError()
    for call in steps.unnoticed_messages():  # put them back for the restarted job
        call.step = call.stored._replace(state="woken", seen=CANCELLED)
        steps.conductor.notes.add(call)
    try:
        await steps.conductor.notes.flush()
        await steps.host.steps.start_afresh(run, restart.payload, restart.headers)
    except BaseException as error:
        return error
    run.suspend_outcome = Outcome(JobEvent.WAITING)
    return Afresh()


async def _mark_steps_for_retry(steps: WorkerSteps, error: BaseException, *, by_handler: bool) -> None:
    """Mark the steps that the next attempt must retry, after this attempt failed with *error*."""
    conductor = steps.conductor
    unseen_failures = [call for call in conductor.undelivered_calls if call.stored.state == "failed" and not call.waits]
    for call in unseen_failures:
        call.step = call.stored._replace(seen=None)
    modes = dict.fromkeys(unseen_failures, "next")
    if by_handler and conductor.loaded:
        modes |= _retry_modes(steps, error)
    for call, mode in modes.items():
        call.step = call.stored._replace(again=mode)
        conductor.notes.add(call)
    for call in _failed_in_a_row(conductor, [call for call in modes if call.fails_cleanly and call.delivered]):
        call.step = call.stored._replace(origin=FORGOTTEN, again=None)
        conductor.notes.add(call)
    try:
        await conductor.notes.flush()
    except Exception as flush_error:
        log.warning(
            "steps.unmarked",
            reason=repr(flush_error),
            did="the next attempt replays the recorded errors instead of retrying the steps",
        )


def _failed_in_a_row(conductor: Conductor, last_calls: list[Call]) -> list[Call]:
    """Each unbroken run of failed `fails_cleanly` calls that ends in one of *last_calls*. A retry repeats them."""
    failed = {
        (call.lineage, call.number_in_lineage): call
        for call in conductor.failed
        if call.fails_cleanly and call.stored.origin
    }
    streak = []
    for last in last_calls:
        if (last.lineage, last.number_in_lineage - 1) in failed and not has_step_after_error(last, by_parents=True):
            nth = last.number_in_lineage
            while (call := failed.get((last.lineage, nth))) is not None:
                streak.append(call)
                nth -= 1
    return streak


def _retry_modes(steps: WorkerSteps, error: BaseException) -> dict[Call, str]:
    """Return the `again` of calls that the handler has not acted on. Makes the job dead if a retry cannot help."""
    conductor = steps.conductor
    chain = list(with_causes(error, any_cause, members=True))
    failed = [call for call in conductor.failed if call.cancelled_at is None]
    fatal_calls = [call for call in failed if any(link is call.error for link in chain)]
    timers = [call for call in failed if isinstance(call, Timer)]
    timeouts = [
        link for link in chain if type(link) is TimeoutError and all(link is not call.error for call in fatal_calls)
    ]
    if timers and timeouts:
        fatal_calls.append(timers[-1])
    # If the handler raised an error of its own, any step error that it received may be the cause.
    joins = {join for call in fatal_calls for branch in upwards(call.receiver) for join in branch.joins}
    causes = [call for call in failed if not fatal_calls or call in fatal_calls or not _is_caught(call, joins)]
    modes = {
        call: "retry" if _ended_a_wait(conductor, call) else "next"
        for call in causes
        if not has_step_after_error(call, by_parents=call not in fatal_calls)
    }
    if fatal_calls and not any(call in modes for call in fatal_calls):
        conductor.run.handled_failed_step = fatal_calls[0].label
    first_retried_seen = min((call.stored.seen or 0 for call, mode in modes.items() if mode == "next"), default=None)
    for call in conductor.cancelled:
        cancelled_at = call.cancelled_at or 0
        is_last_step = call.is_action and conductor.journal.last_place <= max(cancelled_at, call.stored.place)
        if call.stored.again is None and (
            is_last_step or (first_retried_seen is not None and cancelled_at >= first_retried_seen)
        ):
            modes[call] = "next"
    return modes


def _is_caught(call: Call, joins: set[object]) -> bool:
    """Return whether a branch caught the error of *call*, which is not the error that failed the attempt.

    Args:
        joins: The gathers and task groups that the fatal error passed through. They swallow other tasks' errors.
    """
    for branch in upwards(call.receiver):
        if not isinstance(branch.error, Exception):  # it returned, or continued until the run was halted
            return True
        if not isinstance(call, Timer) and not is_caused_by(branch.error, call.error):
            return True
        if branch.drops_error(joins):
            return False
    return True


def _ended_a_wait(conductor: Conductor, call: Call) -> bool:
    """Return whether *call* ended a wait. Retrying it automatically would loop forever, as waits reset the attempts."""
    if not isinstance(call, Timer):
        return call.waits
    return any(
        cancelled.waits and cancelled.is_action and cancelled.cancelled_at == call.stored.seen
        for cancelled in conductor.cancelled
    )
