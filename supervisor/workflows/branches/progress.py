"""Advances a run whose replay has caught up: starts new steps and waits, and ends the run when nothing can continue.

Always true: the job releases its worker only when all branches are idle, or when the worker is draining.

Elsewhere: outcomes and their order (conductor.py); a replay that does not catch up (replay.py).
"""

from itertools import filterfalse
from typing import Final

from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.workflows.branches.conductor import Closed, Conductor
from supervisor.workflows.branches.tree import upwards
from supervisor.workflows.journal.adopted import is_adopted
from supervisor.workflows.journal.call import Call, OrderedEvent, Timer, Unsure

AT_ONCE: Final = Outcome(JobEvent.SNOOZED, None, 0.0)
_NEXT_CALL_GRACE_S: Final = 1.0


async def start_work(conductor: Conductor, *, new: bool = True) -> bool:
    """Start the steps and waits that earlier runs left unfinished and, with *new*, all others too."""
    pending, waits = conductor.pending, conductor.waits
    if any(isinstance(call, OrderedEvent) for call in pending.ended):  # first: it may cancel what would begin now
        ended, pending.ended = pending.ended, []
        return await conductor.order(ended)
    pending.ready += [*pending.retry_candidates, *waits.pop_elapsed_backoffs()]
    pending.retry_candidates = []
    expired = waits.expired()
    # A `loose` call matches no recorded step, so it is new.
    deferred = [call for call in pending.loose if not new or (expired and _starts_under_expired_timeout(call, expired))]
    calls = sorted(pending.ready, key=lambda call: call.stored.place)
    calls += filterfalse(set(deferred).__contains__, pending.loose)
    has_functions = any(not call.waits for call in calls)
    if conductor.store.draining() and (has_functions or (waits.paused and not conductor.running)):
        return conductor.leave(AT_ONCE)
    starting: list[Call] = []
    can_admit = bool(calls) and (not has_functions or conductor.store.has_valid_leases())
    if can_admit:
        pending.ready, pending.loose = [], deferred
        starting = [call for call in calls if _admit(conductor, call)]
        expired = waits.expired()  # now also those of earlier runs
    finished_waits = [] if _awaits_thread(conductor, expired) else await waits.over(expired)
    ended, pending.ended = pending.ended, []
    if await conductor.order([*ended, *finished_waits], starting) or can_admit:
        return True
    # `notes` buffers the step updates that are not stored yet.
    if conductor.notes:
        await conductor.notes.flush()
        return True
    is_busy = conductor.running or calls or pending.awaiting_lookup or pending.ended
    return not is_busy and await _end_run_if_idle(conductor)


def _awaits_thread(conductor: Conductor, expired: list[Timer]) -> bool:
    """Return whether a thread under an *expired* timeout may be about to wait for a signal that came in time."""
    tree = conductor.tree
    for branch in (tree.root, *list(tree.others)) if expired and conductor.rest.quiet_s < _NEXT_CALL_GRACE_S else ():
        if branch.task is None and branch.call is None and not branch.ended:
            ancestors = list(upwards(branch))
            if any(timer.branch in ancestors for timer in expired):
                return True
    return False


def _admit(conductor: Conductor, call: Call) -> bool:
    """Admit *call*. Return True if its function may run as soon as the buffered updates are stored."""
    if call.step is None:
        call.records_start = conductor.should_record_start(call)
        conductor.number(call)
    elif call.step.again == "answer":
        raise call.missing_result_error(conductor.run.job, "the function ran, but what it returned could not be stored")
    if call.waits:
        conductor.waits.add(call)
        return False
    if (seconds := call.prepare_attempt(conductor.journal.read_at)) > 0:
        conductor.waits.pause(call, seconds)
        return False
    # Record the call first, or after a crash another branch could get its turn and therefore its key.
    if call.records_start or call.branch is not conductor.tree.root or call.has_row:
        conductor.notes.add(call)
    return True


async def _end_run_if_idle(conductor: Conductor) -> bool:
    """With no step running, end the run if no branch can continue either."""
    waits = conductor.waits
    is_closing = conductor.closing and not conductor.waits.paused
    # A `dropped` call is one that the handler cancelled in an earlier run.
    if not (is_closing or conductor.pending.dropped or waits.justify_suspension):
        return False
    # `all_rest` means that all branches are idle.
    if not conductor.rest.all_rest():
        return conductor.store.draining() and bool(waits.open) and conductor.leave(AT_ONCE)
    if is_closing:
        for call in [*waits.open, *waits.timers]:
            conductor.cancel(call)
        conductor.halt(Closed())
    elif conductor.pending.dropped:
        if not waits.timers and is_adopted(step := conductor.pending.dropped[0].stored):
            raise Unsure(
                step,
                "asyncio cancelled this step, and a replay cannot reproduce that cancellation. Use "
                "`async with job.timeout(seconds):` or `branch.cancel()` instead",
            )
        conductor.pending.resume_dropped()
    elif await waits.ensure_stored():
        conductor.leave(waits.outcome())
    return True


def _starts_under_expired_timeout(call: Call, expired: list[Timer]) -> bool:
    """Return whether the new *call* would start a side effect under a timeout that is about to interrupt it."""
    has_effect = not call.waits or call.jobs is not None
    return has_effect and any(timer.branch in upwards(call.receiver) for timer in expired)
