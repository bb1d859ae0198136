"""Delivers `job.timeout` and `JobBranch.cancel` to a branch deterministically.

Both are journal events. After the event, the branch's first interruptible call is interrupted. Code between calls is
never interrupted, so every run interrupts the same call, however fast the branch is.

    a wait, or a step before an attempt         is interrupted
    a step running in a task                    is cancelled. If it still returns, the next call is interrupted
    a step running in a thread, or sequenced    is delivered, and the next call is interrupted

Always true: each interruption ends at most one call. Use this module only on the event loop.

Elsewhere: the events (calls/timeout.py, calls/spawn.py); a halted run (cancellation.py).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

from supervisor.workflows.branches.tree import Branch
from supervisor.workflows.journal.call import Call, Hold


class Interrupted(BaseException):
    """The equivalent of `asyncio.CancelledError` for a thread."""


@dataclass(eq=False)
class Interruption:
    """A request, made at tick *at*, to interrupt *branch*. *tried* lists the calls that it has tried to end."""

    branch: Branch
    at: int
    tried: list[Call] = field(default_factory=list)

    @property
    def was_delivered(self) -> bool:
        """Whether the interruption has ended a call."""
        return bool(self.tried) and self.tried[-1].cancelled_at is not None


class Interruptions:
    """The interruptions of one run. Truthy while one has not taken effect ("landed") yet.

    Attributes:
        next_tick: Numbers the interruptions and the ends of branches as they happen.
    """

    def __init__(self) -> None:
        self.next_tick = count(1).__next__
        self._open: list[Interruption] = []

    def __bool__(self) -> bool:
        return bool(self._open and self.waiting())

    def waiting(self) -> list[Interruption]:
        """Return the interruptions that have not taken effect, oldest first."""
        return [
            interruption
            for interruption in self._open
            if not interruption.was_delivered and not interruption.branch.ended
        ]

    def add(self, branch: Branch) -> Interruption:
        """Interrupt *branch* as soon as it is in a call."""
        interruption = Interruption(branch, self.next_tick())
        self._open.append(interruption)
        return interruption

    def remove(self, interruption: Interruption) -> None:
        """Forget *interruption*: its block or its branch has ended."""
        self._open.remove(interruption)
        if (task := interruption.branch.task) is not None:
            for _ in interruption.tried:
                task.uncancel()

    def count_delivered(self, branch: Branch) -> int:
        """Count the interruptions that have ended a call of *branch*, but whose block has not exited yet."""
        return sum(interruption.branch is branch and interruption.was_delivered for interruption in self._open)

    def deliver(self, cancel: Callable[[Call], None]) -> bool:
        """Interrupt every call that allows it now, and return whether there was one. *cancel* is the conductor's."""
        has_interrupted = False
        for interruption in self.waiting():
            branch, call = interruption.branch, interruption.branch.call
            if call is None or not _can_interrupt(call, interruption):
                continue
            interruption.tried.append(call)
            has_interrupted = call.interrupted = True
            if branch.task is not None:
                branch.task.cancel()
                continue
            assert call.future is not None
            for rival in call.racing_waits or [call]:
                cancel(rival)
            branch.call = None
            call.future.set_exception(Interrupted())
        return has_interrupted


def _can_interrupt(call: Call, interruption: Interruption) -> bool:
    if call.interrupted or call.delivered:
        return False
    if isinstance(call, Hold):
        return call.ready_at > interruption.at
    # An action is a call that the handler requested. Other calls only fix the order of events.
    if not call.is_action:
        return False
    if call.waits or call.step is None:
        return True
    awaits_try = call.step.state == "begun" and call.future is not None and not call.future.done()
    return not call.step.seen and (awaits_try or interruption.branch.task is not None)
