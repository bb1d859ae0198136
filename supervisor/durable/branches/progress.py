"""Advances a run whose replay has caught up: starts new steps and waits, and ends the run when nothing can continue.

Always true: the job releases its worker only when all branches are idle, or when the worker is draining.

Elsewhere: outcomes and their order (conductor.py); a replay that does not catch up (replay.py).
"""

from __future__ import annotations

from itertools import filterfalse
from typing import TYPE_CHECKING, Final

from supervisor.durable.branches.tree import upwards
from supervisor.durable.journal.call import OrderedEvent, Unsure
from supervisor.model.outcome import Outcome
from supervisor.model.steps import Waiting
from supervisor.model.transitions import JobEvent

if TYPE_CHECKING:
    from supervisor.durable.branches.conductor import Conductor
    from supervisor.durable.journal.call import Call, Timer

AT_ONCE: Final = Outcome(JobEvent.SNOOZED, None, 0.0)
_NEXT_CALL_S: Final = 1.0


class Closed(Waiting):
    """The handler has returned, and each of its other branches has finished or is waiting."""


class NewWork:
    """Takes one run beyond what earlier runs have done."""

    def __init__(self, conductor: Conductor) -> None:
        self._of = conductor

    async def act(self, *, new: bool = True) -> bool:
        """Start the steps and waits that earlier runs left unfinished and, with *new*, all others too."""
        of = self._of
        pending, waits = of.pending, of.waits
        if any(isinstance(call, OrderedEvent) for call in pending.ended):  # first: it may cancel what would begin now
            ended, pending.ended = pending.ended, []
            return await of.order(ended)
        pending.ready += [*pending.tentative, *waits.pauses_over()]
        pending.tentative = []
        expired = waits.expired()
        kept = [call for call in pending.loose if not new or (expired and _is_too_late(call, expired))]
        calls = sorted(pending.ready, key=lambda call: call.stored.place)
        calls += filterfalse(set(kept).__contains__, pending.loose)
        runs = any(not call.waits for call in calls)
        if of.store.draining() and (runs or (waits.paused and not of.running)):
            return of.leave(AT_ONCE)
        starting: list[Call] = []
        admits = bool(calls) and (not runs or of.store.holds())
        if admits:
            pending.ready, pending.loose = [], kept
            starting = [call for call in calls if self._admit(call)]
            expired = waits.expired()  # now also those of earlier runs
        over = [] if self._awaits_thread(expired) else await waits.over(expired)
        ended, pending.ended = pending.ended, []
        if await of.order([*ended, *over], starting) or admits:
            return True
        if of.notes:
            await of.notes.flush()
            return True
        return not (of.running or calls or pending.asked or pending.ended) and await self._rest()

    def _awaits_thread(self, expired: list[Timer]) -> bool:
        """Return whether a thread under an *expired* timeout may be about to wait for a signal that came in time."""
        tree = self._of.tree
        for branch in (tree.root, *list(tree.others)) if expired and self._of.rest.quiet_s < _NEXT_CALL_S else ():
            if branch.task is None and branch.call is None and not branch.ended:
                above = list(upwards(branch)) if branch.is_spawned else [branch]
                if any(timer.branch in above for timer in expired):
                    return True
        return False

    def _admit(self, call: Call) -> bool:
        """Admit *call*. Return True if its function may run as soon as the buffered updates are stored."""
        of = self._of
        if call.step is None:
            call.announced = of.announces(call)
            of.number(call)
        elif call.step.again == "answer":
            raise call.unanswered(of.run.job, "the function ran, but what it returned could not be stored")
        if call.waits:
            of.waits.add(call)
            return False
        if (seconds := call.take_up(of.journal.read_at)) > 0:
            of.waits.pause(call, seconds)
            return False
        # Record the call first, or after a crash another branch could get its turn and therefore its key.
        if call.announced or call.branch is not of.tree.root or call.has_row:
            of.notes.add(call)
        return True

    async def _rest(self) -> bool:
        """With no step running, end the run if no branch can continue either."""
        of = self._of
        waits, closes = of.waits, of.closing and not of.waits.paused
        if not (closes or of.pending.dropped or waits.are_long):
            return False
        if not of.rest.all_rest(sleeps=not closes, timers=not closes):
            return of.store.draining() and bool(waits.open) and of.leave(AT_ONCE)
        if closes:
            for call in [*waits.open, *waits.timers]:
                of.cancel(call)
            of.halt(Closed())
        elif of.pending.dropped:
            if of.journal.first_left_out() is not None and not of.journal.must_repeat:
                raise Unsure(
                    of.pending.dropped[0].stored,
                    "an earlier run cancelled this step and continued, but the code was changed and now waits for "
                    "it. Keep the old behaviour for jobs that are in progress",
                )
            of.pending.revive()
        elif await waits.hand_over():
            of.leave(waits.outcome(of.rest.back_in_s))
        return True


def _is_too_late(call: Call, expired: list[Timer]) -> bool:
    """Return whether the new *call* would start a side effect under a timeout that is about to interrupt it."""
    has_effect = not call.waits or call.jobs is not None
    return has_effect and any(timer.blocks_steps and timer.branch in upwards(call.receiver) for timer in expired)
