"""Finishes a run that has used steps.

    the handler returns    other branches continue until they finish or wait, and the waiting ones are cancelled
    the handler raises     running steps finish and are recorded, no new step starts, and the branches are cancelled
    the run is stopped     everything is cancelled immediately

If a step's error failed the attempt, the step is marked so that the next attempt retries it. It is not marked if the
handler has acted on the error, because the job would then take both the failure path and the success path.

Always true: the run ends only when none of its steps is still running, in a task or a thread. Until then it keeps its
slot and its lease, and the parent process kills the worker if the run exceeds its timeout.

Elsewhere: halting a run (conductor.py, cancellation.py); a marked error that was in fact handled (inferred/stuck.py).
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from supervisor.durable.branches.conductor import Conductor
from supervisor.durable.branches.progress import Closed
from supervisor.durable.branches.tree import Branch, upwards
from supervisor.durable.journal.call import CANCELLED, Call, Timer
from supervisor.durable.journal.origin import FORGOTTEN
from supervisor.errors import InvalidStep
from supervisor.model.outcome import Cancel, Outcome, decisive
from supervisor.model.steps import ROUND_HEADER, Afresh, is_wait, round_of
from supervisor.model.transitions import JobEvent
from supervisor.runtime.causes import with_causes
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.calls.mistakes import Mistakes
    from supervisor.durable.calls.steps import WorkerSteps

_LOOK_S: Final = 0.002
_OTHERS_S: Final = 1.0
"""How long to wait for a cancelled branch that has never called a step."""

log = get_logger("worker")


def is_over(steps: WorkerSteps) -> bool:
    """Return whether the handler, which has returned, left nothing to clean up."""
    conductor = steps.conductor
    if (
        not conductor.quiet
        or conductor.journal.wanted is not None
        or conductor.tree.has_cut_threads
        or conductor.outliving
    ):
        return False
    if steps.unread_error() is not None:
        return False
    return steps.restarts_with is None and steps.unawaited.error(at_the_end=True) is None


async def end(steps: WorkerSteps, error: BaseException | None, mistakes: Mistakes | None) -> BaseException | None:
    """Finish the run after its handler returned or raised *error*. Return the exception to raise, or None."""
    conductor, run = steps.conductor, steps.run
    tree = conductor.tree
    tree.root.ended = True
    restarts = steps.restarts_with is not None and (error is None or is_wait(error))
    if error is None or restarts:
        conductor.closing = True
        if (missing := steps.unawaited.error()) is not None:
            conductor.halt(missing)
    else:
        conductor.cut = not isinstance(error, Exception) and conductor.halted is None
        conductor.halt(error)
    await _until_still(conductor)
    ends = conductor.halted
    if mistakes is not None and not (conductor.loaded or conductor.cut or run.stop_reason or run.finished):
        await conductor.load()  # it has ended before its first step, but earlier runs may have recorded some
    if isinstance(ends, Closed) and (unread := steps.unread_error()) is not None and not is_wait(unread):
        ends = error = conductor.halted = unread
    if run.stop_reason is not None and not isinstance(ends, Closed):
        run.leaves = None
        ends = error if error is not None and not is_wait(error) else asyncio.CancelledError()
    elif isinstance(ends, Closed):
        ends = steps.unawaited.error(at_the_end=True)
        if ends is None and restarts:
            ends = await _restart(steps)
    elif ends is not None and not is_wait(ends):
        run.diverged = _has_diverged(conductor, ends)
        await _mark(steps, ends, by_handler=ends is error)
        ends = steps.explained(ends, by_handler=ends is error)
    is_decided = ends is None or (isinstance(decisive(ends), Cancel) and not _has_worked(conductor))
    if mistakes is not None and is_decided and conductor.loaded and (skipped := conductor.journal.skipped()):
        await mistakes.skipped(skipped)
    steps.unawaited.close()
    if ends is None:  # middleware may have steps of its own
        conductor.halted, conductor.closing = None, False
        del conductor.unwinding
    tree.root.ended = False
    return ends


def _has_diverged(conductor: Conductor, error: BaseException) -> bool:
    """Return whether the run fails because the engine refuses its code or a value, and not because of its work.

    That is also the case if the code between the steps raises at a point that an earlier run has passed.
    """
    if isinstance(decisive(error), InvalidStep):
        return True
    if _has_worked(conductor) or not conductor.journal.skipped(with_retries=True):
        return False
    return not any(follows_from(error, call.error) for call in conductor.failed)


def _has_worked(conductor: Conductor) -> bool:
    """Return whether the run may have done more than to replay recorded outcomes."""
    return not conductor.loaded or conductor.journal.count > conductor.journal.read_upto


async def _until_still(conductor: Conductor) -> None:
    """Wait until nothing in the run is still executing."""
    tree, since = conductor.tree, time.monotonic()
    if conductor.task is not None or tree.others or conductor.has_work():
        conductor.poke()
    elif not (conductor.running or conductor.outliving or tree.has_cut_threads):
        return
    while True:
        if not conductor.unwinding.begun:
            since = time.monotonic()
        hurry = time.monotonic() - since > _OTHERS_S
        left = any(
            branch.durable or (branch.pool and not branch.background) or (branch.belongs and not hurry)
            for branch in list(tree.others)
        )
        if conductor.task is None and not (left or conductor.running or conductor.outliving or tree.has_cut_threads):
            return
        try:
            if conductor.task is not None:
                await asyncio.wait([conductor.task])
            else:
                await asyncio.sleep(min(0.05, max(_LOOK_S, (time.monotonic() - since) / 10)) if _slow(conductor) else 0)
        except asyncio.CancelledError as cancelled:
            conductor.cut = True
            conductor.halt(cancelled)
            conductor.poke()


def _slow(conductor: Conductor) -> bool:
    """Return whether the remaining work needs more than one iteration of the event loop."""
    return not any(
        branch.task and (branch.awaits is None or branch.awaits.done()) for branch in list(conductor.tree.others)
    )


async def _restart(steps: WorkerSteps) -> BaseException:
    run = steps.run
    assert steps.restarts_with is not None
    for call in steps.unnoticed_messages():  # put them back for the restarted job
        call.step = call.stored._replace(state="woken", seen=CANCELLED)
        steps.conductor.notes.add(call)
    try:
        await steps.conductor.notes.flush()
        await steps.host.steps.start_afresh(run, steps.restarts_with, {ROUND_HEADER: round_of(run.job.headers) + 1})
    except BaseException as error:
        return error
    run.leaves = Outcome(JobEvent.WAITING)
    return Afresh()


async def _mark(steps: WorkerSteps, error: BaseException, *, by_handler: bool) -> None:
    """Mark the steps that the next attempt must retry, after this attempt failed with *error*."""
    conductor = steps.conductor
    again = [call for call in conductor.unseen if call.stored.state == "failed" and not call.waits]
    for call in again:
        call.step = call.stored._replace(seen=None)
    marks = dict.fromkeys(again, "next")
    if by_handler and conductor.loaded:
        marks |= _unhandled(conductor, error)
    for call, mark in marks.items():
        call.step = call.stored._replace(again=mark)
        conductor.notes.add(call)
    for call in steps.made_anew(list(marks)):
        call.step = call.stored._replace(origin=FORGOTTEN, again=None)
        conductor.notes.add(call)
    try:
        await conductor.notes.flush()
    except Exception as refused:
        log.warning(
            "steps.unmarked",
            reason=repr(refused),
            did="the next attempt replays the recorded errors instead of retrying the steps",
        )


def _unhandled(conductor: Conductor, error: BaseException) -> dict[Call, str]:
    """Return the retry marks for calls that the handler has not acted on. Makes the job dead if a retry cannot help."""
    chain = list(with_causes(error, _context_or_cause, members=True))
    failed = [call for call in conductor.failed if call.cancelled_at is None]
    raised = [call for call in failed if any(link is call.error for link in chain)]
    timers = [call for call in failed if isinstance(call, Timer)]
    if timers and any(type(link) is TimeoutError and all(link is not call.error for call in raised) for link in chain):
        raised.append(timers[-1])
    # If the handler raised an error of its own, any step error that it received may be the cause.
    joins = {join for call in raised for branch in upwards(call.receiver) for join in branch.joins}
    causes = [call for call in failed if not raised or call in raised or not _is_caught(call, joins)]
    marks = {
        call: "retry" if _has_waited(conductor, call) else "next"
        for call in causes
        if not acted_on(call, by_parents=call not in raised)
        or (not call.waits and call.is_action and conductor.replay.may_go_another_way())
    }
    if raised and not any(call in marks for call in raised):
        conductor.run.handled = raised[0].label
    first = min((call.stored.seen or 0 for call, mark in marks.items() if mark == "next"), default=None)
    for call in conductor.cancelled:
        at = call.cancelled_at or 0
        last = call.is_action and conductor.journal.last_place <= max(at, call.stored.place)
        if call.stored.again is None and (last or (first is not None and at >= first)):
            marks[call] = "next"
    return marks


def _is_caught(call: Call, joins: set[object]) -> bool:
    """Return whether a branch caught the error of *call*, which is not the error that failed the attempt.

    Args:
        joins: The gathers and task groups that the fatal error passed through. They swallow other tasks' errors.
    """
    if call.in_series:
        return False
    for branch in upwards(call.receiver):
        if not isinstance(branch.error, Exception):  # it returned, or continued until the run was halted
            return True
        if not isinstance(call, Timer) and not follows_from(branch.error, call.error):
            return True
        if branch.drops_error(joins):
            return False
    return True


def follows_from(error: BaseException, cause: BaseException | None) -> bool:
    """Whether *cause* has led to *error*."""
    return any(link is cause for link in with_causes(error, _context_or_cause, members=True))


def _context_or_cause(error: BaseException) -> BaseException | None:
    return error.__cause__ or error.__context__  # also after `from None`


def acted_on(call: Call, *, by_parents: bool) -> bool:
    """Return whether the branch that received the error of *call*, or an ancestor, has called a step since."""
    branch, seen = call.branch if call.in_series else call.receiver, call.stored.seen or call.stored.place
    while branch is not None and not call.handled:
        if branch.last_place > seen:
            return True
        branch = branch.parent if by_parents and branch.ended else None
    return call.handled or _was_answered(call.receiver, call.error)


def _was_answered(branch: Branch | None, error: BaseException | None) -> bool:
    """Return whether *error* ended the spawned *branch*, and a branch that awaited it has called a step since."""
    if branch is None or branch.error is None or not follows_from(branch.error, error):
        return False
    return any(waiter.last_place > before or _was_answered(waiter, error) for waiter, before in branch.told)


def _has_waited(conductor: Conductor, call: Call) -> bool:
    """Return whether *call* ended a wait. Retrying it automatically would loop forever, as waits reset the attempts."""
    if not isinstance(call, Timer):
        return call.waits
    return any(
        cancelled.waits and cancelled.is_action and cancelled.cancelled_at == call.stored.seen
        for cancelled in conductor.cancelled
    )
