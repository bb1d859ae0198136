"""For how long a run waits for its branches to rest.

A branch that is busy outside of a step keeps its job in the worker: it may come to a step at any moment. But some never
rest, such as a heartbeat that sleeps in a loop. After a while the run goes on without such a branch. If the job leaves
its worker then, it comes back from time to time, in case the branch was about to do something.

Some ways to look at the clock are not stored, such as `future.result(timeout=)`, or `task.done()` after a sleep. For
them a later run lets the branch's steps take as long as before, for a minute in all.

Always true: a branch is not given up during a sleep or a timer that it had begun when the journal last moved.

Elsewhere: what counts as rest (branch_states.py).
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.durable.branches.rest import THREAD_S, Rest
from supervisor.durable.branches.tree import Tree
from supervisor.durable.inferred.branch_states import BranchStates, awaits_thread
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.host import HostedRun
    from supervisor.durable.journal.call import Call

SHORT_S = 10.0
"""For a branch that has never asked for a step, and sleeps or belongs to a library."""
LONG_S = 600.0
"""For any other branch."""

_BACK_S: Final = (60.0, 3600.0)
_MOST_HELD_S: Final = 60.0
"""For how long, in all, a run holds stored outcomes back."""

log = get_logger("worker")


class Alarm(NamedTuple):
    """A timer of the application's code that the journal cannot take over. *at* is monotonic."""

    at: float
    handle: asyncio.TimerHandle
    is_sleep: bool

    def is_set(self, now: float) -> bool:
        """Whether it is still to go off."""
        return self.at > now and not self.handle.cancelled()


class InferredRest(Rest):
    """Waits for the branches of one run. *alarms* are all that they have set, now and later."""

    def __init__(self, run: HostedRun, tree: Tree, alarms: list[Alarm]) -> None:
        super().__init__(run, tree)
        self._all_alarms = alarms
        self._alarms: list[Alarm] | None = None
        self._rang = 0.0
        self._held_at: float | None = None
        self._held_s = 0.0

    def moved(self) -> None:
        """The journal has moved: wait anew."""
        super().moved()
        self._alarms = None

    @property
    def is_out(self) -> bool:
        """Whether the journal has not moved for long."""
        return self.quiet_s > SHORT_S

    async def thread_passed(self, call: Call) -> None:
        """Let the thread of *call* take its lock, or begin to wait for it, before another one does."""
        until = time.monotonic() + THREAD_S
        while time.monotonic() < until and BranchStates(self._tree).goes_to_lock(call.branch):  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    async def thread_ended(self, call: Call) -> None:
        """Let the thread of *call* end, and let its parent notice that, before another one ends."""
        until, branch = time.monotonic() + THREAD_S, call.branch
        parent = branch.parent
        while time.monotonic() < until:
            await asyncio.sleep(0.001)
            if branch.ended and (parent is None or parent.ended or BranchStates(self._tree).rests(parent)):
                return

    def awaits_thread(self, task: asyncio.Task[Any]) -> bool:
        """Whether *task* waits for a thread of anyio."""
        return awaits_thread(task.get_coro())

    def is_too_soon(self, call: Call) -> bool:
        """Whether the outcome of *call* has to take as long as it did in an earlier run.

        A parent that sleeps, or waits with a time limit, may look whether its branch is done. It must see the same.
        """
        now = time.monotonic()
        self._held_s += now - (self._held_at or now)
        self._held_at = None
        if now >= call.asked_at + call.took_s or self._held_s > _MOST_HELD_S or call.receiver is None:
            return False
        states, branch = BranchStates(self._tree), call.receiver.parent
        while branch is not None:
            if branch.own and not (branch.ended or branch.serves or branch.background) and states.may_look(branch):
                self._held_at = now
                return True
            branch = branch.parent
        return False

    def all_rest(self, *, sleeps: bool = True, timers: bool = True, locks: bool = True) -> bool:
        """Whether all branches rest, apart from those that are given up.

        Args:
            sleeps, timers: Whether to wait for these, if they were set when the journal last moved.
            locks: Whether to wait long for a thread at a `threading.Lock`. Another job may hold that.
        """
        now = time.monotonic()
        self._alarms = [one for one in (self._all_alarms if self._alarms is None else self._alarms) if one.is_set(now)]
        if any(sleeps if one.is_sleep else timers for one in self._alarms):
            self._rang = now
            return False
        states, since = BranchStates(self._tree), max(self._since, self._rang)
        for branch in states.busy():
            if not locks and now - since > THREAD_S and states.at_plain_lock(branch):
                continue
            if now - since < min(SHORT_S, (self._run.deadline - since) / 2):
                return False
            self._warn(states.where(branch))
            if now - since < LONG_S and (branch.durable or (branch.own and not states.sleeps(branch))):
                return False
            branch.background = True
        return True

    @property
    def back_in_s(self) -> float:
        """When a job that leaves now has to come back at the latest, for the branches that were given up."""
        if not any(branch.background for branch in (self._tree.root, *list(self._tree.others))):
            return math.inf
        least, most = _BACK_S
        return min(most, max(least, time.time() - self._run.job.created_at))
