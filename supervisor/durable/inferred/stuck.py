"""Handles a stuck inferred replay: all branches are idle, but none has called the next recorded step.

The possible causes, in the order in which they are tried:

    a branch is paused before a lock (locks.py)                      let it proceed
    the workers of a pool have matched each other's waits            deliver their outcomes
    a call has the step's arguments, but another turn or branch      match it to the step
    a branch that is about to finish may lead to the step            let it finish
    the step only ordered events                                     skip it
    the step's branch is queued for a lock or a pool                 let other branches go first
    the handler had acted on an error that is about to be retried    deliver the error again
    an older step has to run first                                   run that step, but no new one
    the code has changed                                             run new steps, and ignore the recorded one
    anything else                                                    fail the job

Always true: no new step starts before the last two cases, except behind a lock.

Elsewhere: a run that has caught up (branches/progress.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from supervisor.durable.branches.replay import CatchUp
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.durable.inferred.busy_branches import InferredRest
from supervisor.durable.inferred.holds import Queue
from supervisor.durable.inferred.marks import STRANGER
from supervisor.durable.inferred.matching import InferredJournal
from supervisor.durable.journal.call import Unsure
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.branches.conductor import Conductor
    from supervisor.durable.journal.journal import Entry

log = get_logger("worker")


class Stuck(CatchUp):
    """Tries to get a stuck replay past the steps that it does not reach."""

    def __init__(self, conductor: Conductor, journal: InferredJournal, rest: InferredRest, at_locks: Queue) -> None:
        super().__init__(conductor)
        self._journal = journal
        self._rest = rest
        self._at_locks = at_locks

    async def act(self) -> bool:
        """Perform the next action for a replay that has not caught up. Return False if branches need more time."""
        of = self._of
        pending, journal = of.pending, self._journal
        if not self._rest.all_rest(sleeps=not of.closing, timers=bool(pending.dropped), locks=False):
            # A timeout that never fired in earlier runs fires only if the handler seems to hang.
            return self._rest.is_out and await of.order(await of.waits.over(of.waits.expired(), timers_only=True))
        if self._at_locks:
            return await of.hand(self._at_locks.take_any(journal))
        if (wanted := journal.wanted) is not None and (call := journal.swapped(pending.loose, wanted)) is not None:
            return await of.hand(call)
        if self._match() or (wanted := journal.wanted) is None:
            return True
        if STRANGER in wanted.origin.branch and not self._rest.is_out:
            return False  # such a branch is unknown until it makes a call
        if await self._end_branches("" if wanted.had_effect else wanted.origin.branch):
            return True
        if not wanted.had_effect:
            journal.pass_over()
            return True
        states = BranchStates(of.tree)
        # The branch may be waiting at a queue for the handler's reaction to an error.
        failed = self._acted_on(wanted)
        answers = failed is not None and (failed.stored.seen or 0) < wanted.step.place
        queued = states.queued(wanted.origin.branch, for_items=not answers)
        holder = states.leading_to(wanted.origin.branch)
        journal.out_of_turn = journal.out_of_turn or (holder is not None and states.at_plain_lock(holder))
        if not queued:
            if (acted := await self._explain(wanted)) is not None:
                return acted
            self._skip(wanted)
        if (call := journal.next_due(any_=True)) is not None:
            return await of.hand(call)
        if journal.match_any(pending.loose):
            pending.sort_loose(journal)
            return True
        return await of.progress.act()

    def may_go_another_way(self) -> bool:
        """Allow it for applications written for release 0.2.0, which did not record errors."""
        return self._journal.keeps("handled_error")

    def _may_lack_items(self, wanted: Entry) -> bool:
        """Always True, because the handler may have called other steps concurrently with a pool."""
        return True

    def _match(self) -> bool:
        pending, journal = self._of.pending, self._journal
        matched = False
        while (wanted := journal.wanted) is not None and journal.match_loosely(pending.loose, wanted):
            matched = True
            pending.sort_loose(journal)
            if journal.next_due() is not None or (journal.wanted and journal.swapped(pending.loose, journal.wanted)):
                break
        return matched

    def _skip(self, wanted: Entry) -> None:
        """Continue without *wanted*, if that is allowed. Raises Unsure."""
        failed = {(call.lineage, call.family): call for call in self._of.failed if call.kind == "step"}
        for call in self._of.pending.loose:
            last = failed.get((call.lineage, call.family))
            repeats = last is not None and (last.turn + 1, last.digest) == (call.turn, call.digest)
            if repeats and wanted.origin.branch == call.lineage.name and not self._journal.must_repeat:
                raise Unsure(
                    wanted.step,
                    f"{self._missed()}, retrying a failed step that the handler had given up on. Keep the old error "
                    "handling for jobs that are in progress",
                )
        if not self._journal.skips:
            self._journal.skip()
            reason = self._missed()
            if self._journal.must_repeat and not self.may_go_another_way():
                raise Unsure(
                    wanted.step,
                    f"{reason}, although the code is the same. The handler must be deterministic: get the time, "
                    "random values and all external data from steps",
                )
            log.warning(
                "step.skipped",
                step=wanted.step.name,
                reason=reason,
                did="skips the step, assuming that the code was changed",
            )
