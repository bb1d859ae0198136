"""Shortcuts for a handler that makes one call at a time, and so has no events to put in order.

    a recorded result, a new step     `at_once`, in the handler's own task or thread
    a step that is announced          `announce`, which stores it before its function runs
    the first call of a later run     `conduct`, at the start of the conductor's task
    a wait                            `conduct` too: it delivers the outcome, or suspends the run

Always true: a shortcut stores what the conductor's loop would store, and starts no step in a halted or stopped run.
After each query, `conduct` checks that the handler is still alone. If it is not, the call stays in the conductor's
queues, and the loop continues from there.

Elsewhere: the loop, and the end of a step (conductor.py); the general form of these decisions (progress.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from supervisor.durable.journal.call import Unsure
from supervisor.errors import InvalidStep

if TYPE_CHECKING:
    from supervisor.durable.branches.conductor import Conductor
    from supervisor.durable.journal.call import Call
    from supervisor.durable.journal.journal import Journal


def at_once(of: Conductor, call: Call) -> Awaitable[object] | None:
    """Deliver or start *call* if that needs no query. Otherwise return what to await. A thread may call this."""
    root = of.tree.root
    if not of.quiet or call.receiver is not root or of.must_stop() or of.running:
        return of.ask(call)
    journal = of.journal
    try:
        if journal.has_steps and (journal.claim(call) or (journal.wanted is not None and journal.match_any([call]))):
            step = call.stored
            if step.state == "done" and (step.seen or (step.seen is None and step.origin is None)):
                of.deliver(call)
                return None
            return of.ask(call)
        if call.waits or journal.wanted is not None or of.store.draining() or not of.store.holds():
            return of.ask(call)
        if of.announces(call) or not of.notes.empty:
            return announce(of, call)
        of.number(call)
    except (Unsure, InvalidStep) as error:
        of.halt(error)
        return of.ask(call)
    call.taken_up, root.call = True, call
    of.running.add(call)
    return None


async def announce(of: Conductor, call: Call) -> None:
    """Start the new step *call* after storing the buffered updates, which include its own if it is announced."""
    if of.task is not None or not is_sequential(of, call):
        await of.ask(call)
        return
    try:
        _admit(of, call)
        call.branch.call = call
        of.running.add(call)
        await of.notes.flush()
    except asyncio.CancelledError:
        of.cancel(call)
        raise
    except GeneratorExit:
        raise
    except BaseException as error:
        of.halt(error)
    if of.halted is not None or of.must_stop():
        of.running.discard(call)
        of.pending.ready.append(call)  # keeps the conductor going until it halts and ends this branch
        await of.turn(call)


def _admit(of: Conductor, call: Call) -> None:
    """Add the new step *call* to the journal, and to the buffered updates if it is announced."""
    call.announced = of.announces(call)
    of.number(call)
    call.taken_up = True
    if call.announced:
        of.notes.add(call)


def is_sequential(of: Conductor, call: Call) -> bool:
    """Return whether *call* is all that the run is doing, in a handler that has never started a branch."""
    tree = of.tree
    if tree.has_branched or tree.others or tree.timers or tree.root_key is None:
        return False
    if of.halted is not None or of.running or of.closing or of.must_stop():
        return False
    return call.is_action and call.branch is call.receiver is tree.root


async def conduct(of: Conductor) -> bool:
    """Handle the call that has started the conductor's task. Return False if its loop has to continue."""
    asked = of.pending.asked
    if len(asked) != 1 or not _is_undisturbed(of, call := asked[0]):
        return False
    if not of.loaded:
        of.open(await of.store.load(of.run))
        if not _is_undisturbed(of, call):
            return False
    journal = of.journal
    if call.step is None and journal.has_steps:
        journal.claim(call)
    if _is_next(journal, call):
        of.deliver(asked.pop())
        return True
    # `supervisor check` looks for new calls in the loop's queues. Its store is always draining.
    if journal.wanted is not None or of.store.draining():
        return False
    if _is_open_wait(call):
        return await _wait(of, asked.pop())
    if call.step is not None or not of.store.holds():
        return False
    _admit(of, asked.pop())
    await of.order([], [call])
    return call in of.running and not of.was_poked


async def _wait(of: Conductor, call: Call) -> bool:
    if call.step is None:
        of.number(call)
    waits = of.waits
    waits.add(call)
    if over := await waits.over([]):
        await of.order(over)
        if not _is_undisturbed(of, call):
            return False
        of.deliver(of.pending.fresh.popleft())
        return True
    if _is_undisturbed(of, call) and not of.tree.alarms:
        of.leave(waits.outcome())
        if of.halted is not None and of.notes.empty:
            of.unwinding.cancel_all(of.halted)
    return False


def _is_undisturbed(of: Conductor, call: Call) -> bool:
    """Return whether the handler still waits for *call*, and nothing else has needed the conductor's task."""
    return not of.was_poked and call.future is not None and not call.future.done() and is_sequential(of, call)


def _is_next(journal: Journal, call: Call) -> bool:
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
