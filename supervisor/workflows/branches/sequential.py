"""Shortcuts for a handler that makes one call at a time, and so has no events to put in order.

    a recorded result, a new step     `schedule_call`, in the handler's own task or thread
    a step that is announced          `announce`, which stores it before its function runs
    the first call of a later run     `handle_first_call`, at the start of the conductor's task
    a wait                            `handle_first_call` too: it delivers the outcome, or suspends the run

Always true: a shortcut stores what the conductor's loop would store, and starts no step in a halted or stopped run.
After each query, `handle_first_call` checks that the handler is still alone. If it is not, the call stays in the
conductor's queues, and the loop continues from there.

`journal.wanted` is the next recorded step that the replay must reach. In a step, `place` and `seen` are sequence
numbers: of its start, and of the delivery of its outcome. `conductor.ask` leaves a call to the loop, `number` adds it
to the journal, and `order` sequences and stores outcomes.

Elsewhere: the loop, and the end of a step (conductor.py); the general form of these decisions (progress.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from supervisor.errors import InvalidStep
from supervisor.workflows.journal.call import Call, Unsure

if TYPE_CHECKING:
    from supervisor.workflows.branches.conductor import Conductor
    from supervisor.workflows.journal.journal import Journal


def schedule_call(conductor: Conductor, call: Call) -> Awaitable[object] | None:
    """Deliver or start *call* if that needs no query. Otherwise return what to await. A thread may call this."""
    root = conductor.tree.root
    if not conductor.is_idle or call.receiver is not root or conductor.must_stop() or conductor.running:
        return conductor.ask(call)
    journal = conductor.journal
    try:
        if journal.has_steps and journal.claim(call):
            step = call.stored
            if step.state == "done" and (step.seen or (step.seen is None and step.origin is None)):
                conductor.deliver(call)
                return None
            return conductor.ask(call)
        if (
            call.waits
            or journal.wanted is not None
            or conductor.store.draining()
            or not conductor.store.has_valid_leases()
        ):
            return conductor.ask(call)
        if conductor.should_record_start(call) or not conductor.notes.empty:
            return announce(conductor, call)
        conductor.number(call)
    except (Unsure, InvalidStep) as error:
        conductor.halt(error)
        return conductor.ask(call)
    call.taken_up, root.call = True, call
    conductor.running.add(call)
    return None


async def announce(conductor: Conductor, call: Call) -> None:
    """Start the new step *call* after storing the buffered updates, which include its own if it is announced."""
    if conductor.task is not None or not is_sequential(conductor, call):
        await conductor.ask(call)
        return
    try:
        _admit(conductor, call)
        call.branch.call = call
        conductor.running.add(call)
        await conductor.notes.flush()
    except asyncio.CancelledError:
        conductor.cancel(call)
        raise
    except GeneratorExit:
        raise
    except BaseException as error:
        conductor.halt(error)
    if conductor.halted is not None or conductor.must_stop():
        conductor.running.discard(call)
        conductor.pending.ready.append(call)  # keeps the conductor going until it halts and ends this branch
        await conductor.wait_for_turn(call)


def _admit(conductor: Conductor, call: Call) -> None:
    """Add the new step *call* to the journal, and to the buffered updates if it is announced."""
    call.records_start = conductor.should_record_start(call)
    conductor.number(call)
    call.taken_up = True
    if call.records_start:
        conductor.notes.add(call)


def is_sequential(conductor: Conductor, call: Call) -> bool:
    """Return whether *call* is all that the run is doing, in a handler that has never started a branch."""
    tree = conductor.tree
    if tree.has_branched or tree.others or tree.root_key is None:
        return False
    if conductor.halted is not None or conductor.running or conductor.closing or conductor.must_stop():
        return False
    return call.is_action and call.branch is call.receiver is tree.root


async def handle_first_call(conductor: Conductor) -> bool:
    """Handle the call that has started the conductor's task. Return False if its loop has to continue."""
    new_calls = conductor.pending.awaiting_lookup
    if len(new_calls) != 1 or not _is_undisturbed(conductor, call := new_calls[0]):
        return False
    if not conductor.loaded:
        conductor.open(await conductor.store.load(conductor.run))
        if not _is_undisturbed(conductor, call):
            return False
    journal = conductor.journal
    if call.step is None and journal.has_steps:
        journal.claim(call)
    if _is_next_to_deliver(journal, call):
        conductor.deliver(new_calls.pop())
        return True
    # `supervisor check` looks for new calls in the loop's queues. Its store is always draining.
    if journal.wanted is not None or conductor.store.draining():
        return False
    if _is_open_wait(call):
        return await _wait(conductor, new_calls.pop())
    if call.step is not None or not conductor.store.has_valid_leases():
        return False
    _admit(conductor, new_calls.pop())
    await conductor.order([], [call])
    return call in conductor.running and not conductor.has_pending_wakeup


async def _wait(conductor: Conductor, call: Call) -> bool:
    if call.step is None:
        conductor.number(call)
    waits = conductor.waits
    waits.add(call)
    if finished_waits := await waits.over([]):
        await conductor.order(finished_waits)
        if not _is_undisturbed(conductor, call):
            return False
        conductor.deliver(conductor.pending.fresh.popleft())
        return True
    if _is_undisturbed(conductor, call):
        conductor.leave(waits.outcome())
        if conductor.halted is not None and conductor.notes.empty:
            conductor.unwinding.cancel_all(conductor.halted)
    return False


def _is_undisturbed(conductor: Conductor, call: Call) -> bool:
    """Return whether the handler still waits for *call*, and nothing else has needed the conductor's task."""
    return (
        not conductor.has_pending_wakeup
        and call.future is not None
        and not call.future.done()
        and is_sequential(conductor, call)
    )


def _is_next_to_deliver(journal: Journal, call: Call) -> bool:
    """Return whether *call* has a recorded result, which the handler received before it made any other call."""
    step, wanted = call.step, journal.wanted
    if step is None or step.state != "done" or not step.seen or step.again == "next":
        return False
    return wanted is None or wanted.step.place >= step.seen


def _is_open_wait(call: Call) -> bool:
    """Return whether *call* is a new wait, or one in which an earlier run was suspended."""
    if (step := call.step) is None:
        return call.waits
    return call.waits and step.state in ("waiting", "woken") and step.seen is None and step.again is None
