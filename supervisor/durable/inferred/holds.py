"""The points at which a branch waits for its turn: its own end, a lock, or the end of a timeout block.

Elsewhere: the patches that pause it there (locks.py, time_limits.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from supervisor.durable.branches.tree import Branch, lineages_of
from supervisor.durable.journal.call import BRANCH_END, Call, Hold, Timer
from supervisor.durable.journal.journal import Journal

_LOOKS_AHEAD: Final = 500
"""How many recorded steps to scan for branches that may share a semaphore."""


class BranchEnd(Call):
    """The end of a branch. Its parent may see which of several came first."""

    def __init__(self, branch: Branch) -> None:
        super().__init__(branch, BRANCH_END, "branch")
        self.turn, self.receiver = 1, branch


class AtLock(Hold):
    """A branch that is paused before acquiring *lock*."""

    def __init__(self, branch: Branch, lock: object) -> None:
        super().__init__(branch)
        self.lock = lock


class Queue:
    """The branches of one run that are paused before locks, in order of arrival."""

    def __init__(self) -> None:
        self._calls: dict[AtLock, None] = {}
        self._by_name: dict[str, AtLock] = {}

    def __bool__(self) -> bool:
        return bool(self._calls)

    def add(self, call: AtLock) -> None:
        """Let the branch of *call* wait."""
        self._calls[call] = None
        self._by_name[call.branch.lineage.name] = call

    def discard(self, call: AtLock) -> None:
        """Forget *call*, if it is here."""
        self._calls.pop(call, None)

    def take_due(self, journal: Journal) -> AtLock | None:
        """Remove and return a branch that can proceed without overtaking one that went first in earlier runs."""
        if journal.wanted is None:
            return self.take_any(journal)
        before: set[str] = set()
        for _, entry in zip(range(_LOOKS_AHEAD), journal.to_come(), strict=False):
            if (name := entry.origin.branch) not in before:
                for call in self._above(name):
                    if len(before) < max(1, getattr(call.lock, "_value", 1)):
                        return self._take(call)
                before.add(name)
        return None

    def take_any(self, journal: Journal) -> AtLock:
        """Remove and return the branch whose next recorded step is earliest, or else the first to arrive."""
        if journal.wanted is not None:
            self._by_name = {call.branch.lineage.name: call for call in self._calls}  # some may have been exchanged
        found = (call for entry in journal.to_come() for call in self._above(entry.origin.branch))
        return self._take(next(found, None) or next(iter(self._calls)))

    def _above(self, name: str) -> Iterator[AtLock]:
        """Yield the queued calls of the branch *name* and its ancestors."""
        return (call for one in lineages_of(name) if (call := self._by_name.get(one)) in self._calls)

    def _take(self, call: AtLock) -> AtLock:
        del self._calls[call]
        return call


class AtLimit(Hold):
    """A branch at the end of the block of *timer*. Without a timer, it only waits for the journal to load."""

    def __init__(self, branch: Branch, timer: Timer | None = None) -> None:
        super().__init__(branch)
        self._timer = timer

    @property
    def is_late(self) -> bool:
        """Whether the timer is about to fire, which cancels this call. Valid once the timer has been looked up."""
        step = None if self._timer is None else self._timer.step
        return step is not None and step.state == "failed" and bool(step.seen) and step.again != "next"
