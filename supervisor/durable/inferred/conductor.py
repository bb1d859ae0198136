"""The conductor for inferred replay. It also sequences locks, asyncio timeouts and the ends of tasks.

Elsewhere: the base class (branches/conductor.py).
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Any

from supervisor.durable.branches.conductor import Conductor, T
from supervisor.durable.branches.interruptions import Interruption
from supervisor.durable.branches.tree import Branch, upwards
from supervisor.durable.inferred import code_digest
from supervisor.durable.inferred.blocked_threads import InferredUnwinding
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.durable.inferred.busy_branches import InferredRest
from supervisor.durable.inferred.holds import AtLimit, AtLock, BranchEnd, Queue
from supervisor.durable.inferred.matching import InferredJournal
from supervisor.durable.inferred.numbered import refuse_under_time_limit
from supervisor.durable.inferred.pool_keys import PoolKeys
from supervisor.durable.inferred.stuck import Stuck
from supervisor.durable.journal.call import Call, Hold, Timer
from supervisor.durable.journal.versions import code_of_version

if TYPE_CHECKING:
    from supervisor.durable.inferred.tree import WatchedTree
    from supervisor.durable.queries.steps import StoredStep
    from supervisor.model.outcome import Outcome


@lru_cache(1024)
def _unversioned_code(function: Callable[..., Any]) -> str:
    return code_digest.code_of(function) if code_digest.patch.on else code_of_version(1, strict=False)


class InferredConductor(Conductor):
    """Schedules the calls of a run that is not strict."""

    tree: WatchedTree
    journal: InferredJournal
    _keys_class = PoolKeys
    _recipient: Branch | None = None  # the receiver of the latest delivery, if that was a message

    def _journal_of(self, steps: Sequence[StoredStep]) -> InferredJournal:
        assert self.run.handler is not None
        version = self.run.handler.version
        code = code_of_version(version, strict=False) if version else _unversioned_code(self.run.handler.fn)
        return InferredJournal(self.tree, steps, code, self.tree.blind)

    def open(self, rows: Sequence[StoredStep]) -> None:
        """Create the journal. In a job without steps, it starts with the events that the run has had so far."""
        super().open(rows)
        for moment in () if self.calls.replayed or self.tree.early is None else self.tree.early.moments:
            calls = [*map(BranchEnd, moment.ends), *moment.timers]  # a timeout that fired first would hide an end
            followers = [*map(BranchEnd, moment.followers)]
            self.journal.see_at_once(calls, followers)
            for call in (*calls, *followers):
                self.notes.add(call)

    @cached_property
    def rest(self) -> InferredRest:
        """Detects when the branches are idle."""
        return InferredRest(self.run, self.tree, self.tree.alarms)

    @cached_property
    def unwinding(self) -> InferredUnwinding:
        """Terminates the branches."""
        return InferredUnwinding(self.run, self.tree)

    @cached_property
    def replay(self) -> Stuck:
        """Handles a stuck replay, with heuristics for why it has not reached a step."""
        return Stuck(self, self.journal, self.rest, self._at_locks)

    def finish(self, work: Awaitable[T]) -> T:
        """Run *work* for the calling thread, which does not count as idle meanwhile."""
        self.tree.asking.add(me := threading.get_ident())
        try:
            return super().finish(work)
        finally:
            self.tree.asking.discard(me)

    # ---- locks and timeouts

    def number(self, call: Call) -> None:
        """Add *call* to the journal, unless a timeout may have made release 0.2.0 skip it."""
        super().number(call)
        if self.journal.has_steps and self.journal.has_numbered_left and not self.journal.begun_by_0_2:
            refuse_under_time_limit(call, self.waits.timers)

    @cached_property
    def _at_locks(self) -> Queue:
        return Queue()

    @property
    def orders(self) -> bool:
        """Whether the order of events still matters."""
        return (self.halted is None or not self.unwinding.begun) and not self.tree.over and not self.run.finished

    @property
    def orders_locks(self) -> bool:
        """Whether a branch must wait for its turn before it acquires a lock."""
        catches_up = not self.loaded or self.journal.wanted is not None or bool(self._at_locks)
        return catches_up and self.halted is None and self.orders

    def has_work(self) -> bool:
        """Return whether the task is needed, which includes while a branch is queued before a lock."""
        return super().has_work() or (self.halted is None and bool(self._at_locks))

    def _hold(self, call: Hold) -> bool:
        if isinstance(call, AtLock):
            self._at_locks.add(call)
        elif not isinstance(call, AtLimit):
            super()._hold(call)
        elif not call.is_late:
            self.deliver(call)
        return call.delivered

    async def _release(self) -> bool:
        if any(map(self._interrupt_tasks, self.pending.interruptions.waiting())):
            return True
        passes = self._at_locks.take_due(self.journal) if self._at_locks else None
        return await (super()._release() if passes is None else self.hand(passes))

    def _interrupt_tasks(self, interruption: Interruption) -> bool:
        """Cancel a branch that is idle outside a call, waiting for tasks that `job.spawn` did not start."""
        branch, states = interruption.branch, BranchStates(self.tree)
        if branch.task is None or branch.call is not None or not states.rests(branch):
            return False
        if states.awaits_busy_threads(branch):  # in another run, they may have finished by now
            return False
        interruption.tried.append(stand_in := Hold(branch))
        self.cancel(stand_in)
        return branch.task.cancel()

    def cancel(self, call: Call) -> None:
        """Cancel *call*, because the handler is no longer waiting for it."""
        if isinstance(call, AtLock):
            self._at_locks.discard(call)
        super().cancel(call)

    async def _repeat(self, first: Call) -> bool:
        """Deliver *first*, and every other outcome that an earlier run saw at the same moment."""
        call: Call | None = first
        while call is first or (call is not None and call.stored.seen and call.stored.seen == first.stored.seen):
            if isinstance(call, Timer) and self.begun_by is None:  # a versioned handler keeps the old path for old jobs
                self.journal.check_timer(call, self.pending.dropped)
            await self.hand(call)
            call = self.journal.next_due()
        return True

    def leave(self, outcome: Outcome) -> bool:
        """Make the job release its worker.

        If a branch has made no call since it finished within a timeout, nothing records that it was in time. So record
        an event that no run ever requests. A replay skips that event only when all branches are idle, and until then no
        new timeout fires (stuck.py).
        """
        tree = self.tree
        if any(one.in_time_at == one.lineage.calls for one in (tree.root, *list(tree.others))):
            self.journal.see(rested := BranchEnd(tree.root))
            self.notes.add(rested)
        return super().leave(outcome)

    # ---- the ends of tasks and threads

    async def in_turn(self, call: BranchEnd | Hold) -> None:
        """Wait until the branch is next in sequence to finish or to continue."""
        ends = type(call) is BranchEnd and self.loaded
        if not (ends and (self.journal.take_follower(call, self._clock) or self._ends_with_message(call))):
            try:
                await self.ask(call)
            finally:
                call.branch.call = None

    def _ends_with_message(self, end: Call) -> bool:
        """Sequence *end* immediately if its task just received a message, which a cancellation would now lose."""
        journal = self.journal
        if end.branch.task is None or end.branch not in upwards(self._recipient) or self.halted is not None:
            return False
        if self.pending.fresh or journal.wanted is not None or journal.has_due:
            return False
        journal.see(end)
        self.notes.add(end)
        self._clock = journal.count
        return True

    async def hand(self, call: Call) -> bool:
        """Deliver *call*, and give a thread time to exit or to acquire its lock."""
        await super().hand(call)
        if call.delivered:
            self._recipient = call.receiver if call.kind == "message" and call.stored.state == "done" else None
        if isinstance(call, AtLock) and call.branch.task is None:
            await self.rest.thread_passed(call)
        elif type(call) is BranchEnd and call.branch.task is None:
            await self.rest.thread_ended(call)
        return True
