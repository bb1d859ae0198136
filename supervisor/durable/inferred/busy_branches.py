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
from typing import TYPE_CHECKING, Final

from supervisor.durable.branches.tree import Alarm, Tree
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Branch
    from supervisor.durable.journal.call import Call
    from supervisor.worker.run import Run

SHORT_S = 10.0
"""For a branch that has never asked for a step, and sleeps or belongs to a library."""
LONG_S = 600.0
"""For any other branch."""

_BACK_S: Final = (60.0, 3600.0)
_MOST_HELD_S: Final = 60.0
"""For how long, in all, a run holds stored outcomes back."""
_TURNS: Final = 4
"""So many turns of the event loop pass between the end of a task and the return of three nested gathers."""
_MOST_TURNS: Final = 1000
_THREAD_S: Final = 0.25

log = get_logger("worker")


class Patience:
    """Waits for the branches of one run."""

    def __init__(self, run: Run, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._since = time.monotonic()
        self._alarms: list[Alarm] | None = None
        self._rang = 0.0
        self._warned = False
        self._held_at: float | None = None
        self._held_s = 0.0

    def moved(self) -> None:
        """The journal has moved: wait anew."""
        self._since = time.monotonic()
        self._alarms = None

    @property
    def quiet_s(self) -> float:
        """For how long the journal has not moved."""
        return time.monotonic() - self._since

    @property
    def is_out(self) -> bool:
        """Whether the journal has not moved for long."""
        return self.quiet_s > SHORT_S

    async def settle(self) -> None:
        """Let the tasks do what they can do at once."""
        tree, quiet = self._tree, 0
        for _ in range(_MOST_TURNS):
            moves = tree.moves
            await asyncio.sleep(0)
            quiet = quiet + 1 if tree.moves == moves else 0
            if quiet >= (_TURNS if tree.others or tree.root.task else 1):
                return

    async def thread_passed(self, call: Call) -> None:
        """Let the thread of *call* take its lock, or begin to wait for it, before another one does."""
        until = time.monotonic() + _THREAD_S
        while time.monotonic() < until and BranchStates(self._tree).goes_to_lock(call.branch):  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    async def thread_ended(self, call: Call) -> None:
        """Let the thread of *call* end, and let its parent notice that, before another one ends."""
        until, branch = time.monotonic() + _THREAD_S, call.branch
        parent = branch.parent
        while time.monotonic() < until:
            await asyncio.sleep(0.001)
            if branch.ended and (parent is None or parent.ended or BranchStates(self._tree).rests(parent)):
                return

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
        self._alarms = [one for one in (self._tree.alarms if self._alarms is None else self._alarms) if one.is_set(now)]
        if any(sleeps if one.is_sleep else timers for one in self._alarms):
            self._rang = now
            return False
        states, since = BranchStates(self._tree), max(self._since, self._rang)
        for branch in states.busy():
            if not locks and now - since > _THREAD_S and states.at_plain_lock(branch):
                continue
            if now - since < min(SHORT_S, (self._run.deadline - since) / 2):
                return False
            self._warn(states, branch)
            if now - since < LONG_S and (branch.durable or (branch.own and not states.sleeps(branch))):
                return False
            branch.background = True
        return True

    def _warn(self, states: BranchStates, branch: Branch) -> None:
        if not self._warned:
            self._warned = True
            log.warning(
                "job.branch_busy",
                at=states.where(branch),
                for_s=round(self.quiet_s),
                reason="this branch is busy outside of a step, so its job cannot leave the worker or go on",
                remedy="do long work in a step, sleep by job.sleep, and cancel a heartbeat before the job waits",
            )

    @property
    def back_in_s(self) -> float:
        """When a job that leaves now has to come back at the latest, for the branches that were given up."""
        if not any(branch.background for branch in (self._tree.root, *list(self._tree.others))):
            return math.inf
        least, most = _BACK_S
        return min(most, max(least, time.time() - self._run.job.created_at))
