"""The end of a durable run.

    the handler returns    its other branches go on until they end or wait. Those that wait are cancelled
    it raises              steps that run are finished and stored, no other begins, and the branches are cancelled
    it is stopped          everything is cancelled at once

An error of a step that has ended the attempt is marked, so that the next attempt tries the step again. But not if the
handler has acted on the error: a retry would take the other way too.

Always true: the run ends only when no step of it runs any more, in a task or in a thread. Until then it keeps its slot
and its lease, and the parent kills its worker if it outlasts its timeout.

Elsewhere: halting a run (conductor.py, cancellation.py); a marked error that was handled after all (inferred/stuck.py).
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
from supervisor.model.outcome import Outcome
from supervisor.model.steps import ROUND_HEADER, Afresh, is_wait, round_of
from supervisor.model.transitions import JobEvent
from supervisor.runtime.causes import with_causes
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.calls.steps import WorkerSteps

_LOOK_S: Final = 0.002
_OTHERS_S: Final = 1.0
"""How long a cancelled branch may take that has never asked for a step."""

log = get_logger("worker")


def is_over(steps: WorkerSteps) -> bool:
    """Whether a handler that has returned has left nothing to do."""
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


async def end(steps: WorkerSteps, error: BaseException | None) -> BaseException | None:
    """End the run, whose handler has returned or raised *error*. Return what it ends with; None if it has succeeded."""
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
        await _mark(steps, ends, by_handler=ends is error)
        ends = steps.explained(ends, by_handler=ends is error)
    steps.unawaited.close()
    if ends is None:  # middleware may have steps of its own
        conductor.halted, conductor.closing = None, False
        del conductor.unwinding
    tree.root.ended = False
    return ends


async def _until_still(conductor: Conductor) -> None:
    """Return when nothing of the run goes on."""
    tree, since = conductor.tree, time.monotonic()
    if conductor.task is not None or tree.others or conductor.has_work():
        conductor.poke()
    while True:
        if not conductor.unwinding.begun:
            since = time.monotonic()
        hurry = time.monotonic() - since > _OTHERS_S
        left = any(
            one.durable or (one.pool and not one.background) or (one.belongs and not hurry) for one in list(tree.others)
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
    """Whether what is left needs more than a turn of the event loop."""
    return not any(one.task and (one.awaits is None or one.awaits.done()) for one in list(conductor.tree.others))


async def _restart(steps: WorkerSteps) -> BaseException:
    run = steps.run
    assert steps.restarts_with is not None
    for call in steps.unnoticed_messages():  # they wait again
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
    """Store what the next attempt tries again, after this one has ended with *error*."""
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
    """The calls that the handler has not acted on, each with its mark. Makes the job dead if a retry cannot help."""
    chain = list(with_causes(error, _context_or_cause, members=True))
    failed = [call for call in conductor.failed if call.cancelled_at is None]
    raised = [call for call in failed if any(one is call.error for one in chain)]
    timers = [call for call in failed if isinstance(call, Timer)]
    if timers and any(type(one) is TimeoutError and all(one is not call.error for call in raised) for one in chain):
        raised.append(timers[-1])
    # If the handler raises an error of its own, any of those that it has got may be the cause.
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
    """Whether a branch has caught the error of *call*, which is not the one that has ended the attempt.

    Args:
        joins: The gathers and task groups which that one has passed. They drop or keep the errors of other tasks.
    """
    if call.in_series:
        return False
    for branch in upwards(call.receiver):
        if not isinstance(branch.error, Exception):  # it has returned, or went on until the run was halted
            return True
        if not isinstance(call, Timer) and not follows_from(branch.error, call.error):
            return True
        if branch.drops_error(joins):
            return False
    return True


def follows_from(error: BaseException, cause: BaseException | None) -> bool:
    """Whether *cause* has led to *error*."""
    return any(one is cause for one in with_causes(error, _context_or_cause, members=True))


def _context_or_cause(error: BaseException) -> BaseException | None:
    return error.__cause__ or error.__context__  # also after `from None`


def acted_on(call: Call, *, by_parents: bool) -> bool:
    """Whether the branch that got the error of *call* has asked for another step since, or else one of its parents."""
    branch, seen = call.branch if call.in_series else call.receiver, call.stored.seen or call.stored.place
    while branch is not None and not call.handled:
        if branch.last_place > seen:
            return True
        branch = branch.parent if by_parents and branch.ended else None
    return call.handled or _was_answered(call.receiver, call.error)


def _was_answered(branch: Branch | None, error: BaseException | None) -> bool:
    """Whether *error* has ended the spawned *branch*, and one that has waited for it has asked for a step since."""
    if branch is None or branch.error is None or not follows_from(branch.error, error):
        return False
    return any(waiter.last_place > before or _was_answered(waiter, error) for waiter, before in branch.told)


def _has_waited(conductor: Conductor, call: Call) -> bool:
    """Whether *call* has ended a wait of the job. Waiting anew would go on for ever: each wait resets the attempts."""
    if not isinstance(call, Timer):
        return call.waits
    return any(one.waits and one.is_action and one.cancelled_at == call.stored.seen for one in conductor.cancelled)
