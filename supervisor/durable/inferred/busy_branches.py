"""Decides how long a run waits for its branches to become idle.

A branch that is busy outside a step keeps its job on the worker, because it may call a step at any moment. But some
branches never become idle, such as a heartbeat that sleeps in a loop. After a while the run stops waiting for them. If
the job then releases its worker, it is resumed periodically, in case the branch was about to do something.

Some ways of observing time are not recorded, such as `future.result(timeout=)`, or `task.done()` after a sleep. To
reproduce them, a replay makes the branch's steps take as long as they originally did, up to a minute in total.

Always true: a branch is not abandoned during a sleep or timer that was already set when the journal last advanced.

Elsewhere: what counts as idle (branch_states.py).
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.durable.branches.rest import THREAD_S, Rest
from supervisor.durable.branches.tree import Tree
from supervisor.durable.inferred.branch_states import BranchStates, awaits_thread

if TYPE_CHECKING:
    from supervisor.durable.host import HostedRun
    from supervisor.durable.journal.call import Call

SHORT_S = 10.0
"""The wait for a branch that has never called a step, and is sleeping or belongs to a library."""
LONG_S = 600.0
"""For any other branch."""

_BACK_S: Final = (60.0, 3600.0)
_MOST_HELD_S: Final = 60.0
"""The maximum total time for which a replay delays recorded outcomes."""


class Alarm(NamedTuple):
    """A timer of the application's code that the journal cannot take over. *at* is monotonic."""

    at: float
    handle: asyncio.TimerHandle
    is_sleep: bool

    def is_set(self, now: float) -> bool:
        """Return whether the timer is still pending."""
        return self.at > now and not self.handle.cancelled()


class InferredRest(Rest):
    """Waits for the branches of one run to become idle. *alarms* is the live list of their timers."""

    def __init__(self, run: HostedRun, tree: Tree, alarms: list[Alarm]) -> None:
        super().__init__(run, tree)
        self._all_alarms = alarms
        self._alarms: list[Alarm] | None = None
        self._rang = 0.0
        self._held_at: float | None = None
        self._held_s = 0.0

    def moved(self) -> None:
        """Restart the idle clock, because the journal has advanced."""
        super().moved()
        self._alarms = None

    @property
    def is_out(self) -> bool:
        """Whether the journal has not advanced for more than `SHORT_S`."""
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
        """Return whether to delay the outcome of *call*, so that it takes as long as it originally did.

        A parent that sleeps, or waits with a timeout, may check whether its branch is done. It must get the same answer
        in a replay.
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
        """Return whether all branches are idle, apart from those that the run no longer waits for.

        Args:
            sleeps, timers: Whether to wait for these, if they were set when the journal last advanced.
            locks: Whether to keep waiting for a thread blocked on a `threading.Lock`, which another job may hold.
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
    def resume_within_s(self) -> float:
        """The maximum delay before a job that releases its worker must run again, for its abandoned branches."""
        if not any(branch.background for branch in (self._tree.root, *list(self._tree.others))):
            return math.inf
        least, most = _BACK_S
        return min(most, max(least, time.time() - self._run.job.created_at))
