"""How `job.timeout` and `JobBranch.cancel` reach a branch.

Both are events with a place in the journal. From then on, the first call of the branch that can be ended is ended. Code
between the calls is never interrupted, so the same call is hit in each run, however fast the branch is.

    a wait, or a step before one of its tries   is ended
    a step that runs in a task                  is cancelled. If it returns all the same, the next call is ended
    a step that runs in a thread, or whose outcome has its place     is delivered, and the next call is ended

Always true: each interruption ends one call at most. Use all this on the event loop.

Elsewhere: the events (calls/timeout.py, calls/spawn.py); a run that is halted (cancellation.py).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

from supervisor.durable.branches.tree import Branch
from supervisor.durable.journal.call import Call, Hold


class Interrupted(BaseException):
    """For a thread what `asyncio.CancelledError` is for a task."""


@dataclass(eq=False)
class Interruption:
    """The wish to end a call of *branch*, since the tick *at*. *tried* are the calls that it has tried to end."""

    branch: Branch
    at: int
    tried: list[Call] = field(default_factory=list)

    @property
    def has_landed(self) -> bool:
        """Whether it has ended a call."""
        return bool(self.tried) and self.tried[-1].cancelled_at is not None


class Interruptions:
    """Those of one run. True while one has not landed.

    Attributes:
        tick: Numbers the interruptions and the ends of branches as they happen.
    """

    def __init__(self) -> None:
        self.tick = count(1).__next__
        self._open: list[Interruption] = []

    def __bool__(self) -> bool:
        return bool(self._open and self.waiting())

    def waiting(self) -> list[Interruption]:
        """Those that have not landed, the oldest first."""
        return [one for one in self._open if not one.has_landed and not one.branch.ended]

    def add(self, branch: Branch) -> Interruption:
        """Interrupt *branch* as soon as it is in a call."""
        self._open.append(added := Interruption(branch, self.tick()))
        return added

    def remove(self, interruption: Interruption) -> None:
        """Forget *interruption*: its block or its branch has ended."""
        self._open.remove(interruption)
        if (task := interruption.branch.task) is not None:
            for _ in interruption.tried:
                task.uncancel()

    def landed_in(self, branch: Branch) -> int:
        """How many have ended a call of *branch*, and not yet their block."""
        return sum(one.branch is branch and one.has_landed for one in self._open)

    def land(self, cancel: Callable[[Call], None]) -> bool:
        """End the calls that can be ended now, and say whether there were any. *cancel* is the conductor's."""
        acted = False
        for one in self.waiting():
            branch, call = one.branch, one.branch.call
            if call is None or not _can_end(call, one):
                continue
            one.tried.append(call)
            acted = call.interrupted = True
            if branch.task is not None:
                branch.task.cancel()
                continue
            assert call.future is not None
            for each in call.rivals or [call]:
                cancel(each)
            branch.call = None
            call.future.set_exception(Interrupted())
        return acted


def _can_end(call: Call, interruption: Interruption) -> bool:
    if call.interrupted or call.delivered:
        return False
    if isinstance(call, Hold):
        return call.ready_at > interruption.at
    if not call.is_action:
        return False
    if call.waits or call.step is None:
        return True
    awaits_try = call.step.state == "begun" and call.future is not None and not call.future.done()
    return not call.step.seen and (awaits_try or interruption.branch.task is not None)
