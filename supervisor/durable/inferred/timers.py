"""Represents the timeouts of `asyncio.timeout`, `wait_for`, `wait` and `as_completed` as journal waits.

Elsewhere: how they are intercepted (time_limits.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from supervisor.durable.inferred.tree import WatchedBranch
from supervisor.durable.journal.call import TIMERS_PER_CALL, Timer
from supervisor.durable.journal.origin import NO_DIGEST


class LoopTimer(Timer):
    """One asyncio timeout. To asyncio, it looks like a timer handle."""

    branch: WatchedBranch
    handle: asyncio.Handle
    is_awake = True
    """Whether the journal manages this timer."""
    _source_traceback = None  # asyncio's call_later reads it

    def __init__(self, branch: WatchedBranch, for_s: float, fire: Callable[[], Any]) -> None:
        super().__init__(branch, for_s)
        self._fire = fire
        self._context = copy_context()

    @property
    def outlasts_run(self) -> bool:
        """Whether the timeout spans runs. In applications written for release 0.2.0, it limits each run instead."""
        conductor = self.branch.tree.conductor
        assert conductor is not None
        return self.has_row or not conductor.journal.keeps("timeout_around_wait")

    def set(self, handle: asyncio.Handle) -> None:
        """Start the timer. *handle* is the event loop's scheduled call of `passed`."""
        self.handle, tree = handle, self.branch.tree
        tree.timers[self] = None
        if tree.conductor is not None:
            tree.conductor.poke()

    def passed(self) -> None:
        """Handle expiry. In a durable run, the conductor fires the timer when it is next in sequence."""
        tree = self.branch.tree
        if tree.earlier is not None and tree.earlier.unknown:
            tree.earlier.begin_to_look().add_done_callback(self._looked, context=self._context)
        elif tree.conductor is None or tree.over or tree.conductor.run.finished:
            tree.timers.pop(self, None)
            tree.so_far().fires(self)
            self.delivered = True
            self._fire()
        else:
            tree.conductor.poke()

    def _looked(self, _: object) -> None:
        if self in self.branch.tree.timers:
            self.passed()

    def fire(self) -> None:
        """Run asyncio's timeout callback."""
        self.handle.cancel()
        self._context.run(self._fire)

    def cancel(self) -> None:
        """The limit no longer applies."""
        self.handle.cancel()
        tree, conductor = self.branch.tree, self.branch.tree.conductor
        if not self.delivered and (conductor is None or (conductor.loaded and conductor.journal.wanted is None)):
            self.branch.in_time_at = self.branch.lineage.calls
        if tree.timers.pop(self, self) is self and conductor is not None:
            conductor.cancel(self)


class LibraryTimer(LoopTimer):
    """A timeout set by a library. It is an ordinary timer, unless the handler calls a step under it."""

    is_awake = False

    def count(self) -> None:
        """Assign no turn yet, because a library may set different timeouts in each run."""
        self.lineage = self.branch.lineage
        self.turn = self.lineage.calls * TIMERS_PER_CALL + TIMERS_PER_CALL // 2

    def set(self, handle: asyncio.Handle) -> None:
        """Start the timer, without involving the journal yet."""
        self.handle, self.branch.tree.dormant[self] = handle, self._wake

    def _wake(self) -> None:
        self.is_awake = True
        self.turn += self.lineage.use(f" {self.name} {self.turn}")
        super().set(self.handle)

    def passed(self) -> None:
        """The time has passed."""
        self.branch.tree.dormant.pop(self, None)
        super().passed() if self.is_awake else self._fire()

    def cancel(self) -> None:
        """The limit no longer applies."""
        self.branch.tree.dormant.pop(self, None)
        super().cancel() if self.is_awake else self.handle.cancel()


class NoTime(LoopTimer):
    """The timeout of a `wait_for` that had no time left. Its coroutine never started, which a replay must know."""

    def __init__(self, branch: WatchedBranch, fire: Callable[[], Any]) -> None:
        super().__init__(branch, 0.0, fire)
        self.digest = f"{NO_DIGEST}none"
