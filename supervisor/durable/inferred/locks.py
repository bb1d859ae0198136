"""Lets the branches of a later run pass locks and semaphores in the order of earlier runs.

That order need not be stored: a branch that got the lock first has also asked for its next step first. So a branch
waits in front of the lock until the run has come to that step.

Python has no hook for this, so `acquire` is wrapped, when the first later run begins. `threading.Lock` cannot be
wrapped.

Always true: this only delays a branch, and only until its run has caught up or is stuck. Memory allows that too.

Elsewhere: a branch that has passed out of turn (stuck.py).
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from functools import cache, wraps
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.branches.tree import Branch, is_library, lineages_of, outside_of_steps
from supervisor.durable.journal.call import Hold

if TYPE_CHECKING:
    from supervisor.durable.journal.journal import Journal

_BETWEEN: Final = ("asyncio.locks", "contextlib")
_LOOKS_AHEAD: Final = 500
"""So many stored steps are read for the branches that may share a semaphore."""


class AtLock(Hold):
    """A branch that waits in front of *lock*."""

    def __init__(self, branch: Branch, lock: object) -> None:
        super().__init__(branch)
        self.lock = lock


class Queue:
    """The branches of one run that wait in front of locks, in the order in which they came."""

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
        """A branch that can pass without taking the place of one that passed before it in earlier runs."""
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
        """The branch whose next stored step is the earliest, or else the one that came first."""
        if journal.wanted is not None:
            self._by_name = {call.branch.lineage.name: call for call in self._calls}  # some may have been exchanged
        found = (call for entry in journal.to_come() for call in self._above(entry.origin.branch))
        return self._take(next(found, None) or next(iter(self._calls)))

    def _above(self, name: str) -> Iterator[AtLock]:
        """The calls of the branch *name*, and of those that lead to it."""
        return (call for one in lineages_of(name) if (call := self._by_name.get(one)) in self._calls)

    def _take(self, call: AtLock) -> AtLock:
        del self._calls[call]
        return call


@cache
def watch_locks() -> None:
    """Let branches wait for their turn from now on."""
    for kind in (asyncio.Lock, asyncio.Semaphore):
        kind.acquire = _for_tasks(kind.acquire)  # type: ignore[method-assign, assignment]
    acquire = _for_threads(threading.Semaphore.acquire)
    threading.Semaphore.acquire = threading.Semaphore.__enter__ = acquire  # type: ignore[method-assign]


def _for_tasks(acquire: Callable[[Any], Awaitable[bool]]) -> Callable[[Any], Awaitable[bool]]:
    @wraps(acquire)
    async def in_turn(lock: Any) -> bool:
        if (branch := _asking()) is not None and branch.task is not None:
            tree = branch.tree
            if tree.earlier is not None and tree.earlier.unknown:
                await tree.earlier.look()
            if tree.conductor is not None and tree.conductor.orders_locks:
                await tree.conductor.in_turn(AtLock(branch, lock))
        return await acquire(lock)

    return in_turn


def _for_threads(acquire: Callable[..., bool]) -> Callable[..., bool]:
    @wraps(acquire)
    def in_turn(lock: Any, blocking: bool = True, timeout: float | None = None) -> bool:
        if blocking and (branch := _asking()) is not None and branch.task is None:
            tree = branch.tree
            if tree.earlier is not None and tree.earlier.unknown:
                tree.earlier.look_in_thread()
            if tree.conductor is not None and tree.conductor.orders_locks:
                tree.conductor.finish(tree.conductor.in_turn(AtLock(branch, lock)))
        return acquire(lock, blocking, timeout)

    return in_turn


def _asking() -> Branch | None:
    """The branch whose own code asks for a lock, if that may have to wait for other branches."""
    branch = outside_of_steps()
    if branch is None or branch.tree.earlier is None or not branch.own or branch.tree.alone:
        return None
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__") in _BETWEEN:
        frame = frame.f_back
    return None if frame is None or is_library(frame.f_globals, branch.tree.package) else branch
