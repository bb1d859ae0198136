"""Makes the branches of a replay acquire locks and semaphores in their original order.

The order need not be recorded, because the branch that got the lock first also called its next step first. So a branch
is paused before the lock until the replay has reached that step.

Changes: `acquire` of `asyncio.Lock`, `asyncio.Semaphore` and `threading.Semaphore`. `threading.Lock` cannot be wrapped.

For: handlers that use steps and are not strict.

Why: Python has no hook for locks.

Without it: branches may acquire locks in a different order, which can fail the job. Pass `item=` to their steps.

Always true: this only delays a branch, and only until the replay has caught up or is stuck. The same delay could occur
in an uninterrupted run.

Elsewhere: a branch that acquired a lock out of order (stuck.py).
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable
from functools import wraps
from types import FrameType
from typing import Any, Final

from supervisor.durable.branches.tree import Tree
from supervisor.durable.inferred.holds import AtLock
from supervisor.durable.inferred.tree import WatchedBranch, outside_of_steps
from supervisor.patches import Patch
from supervisor.runtime.libraries import is_library

_BETWEEN: Final = ("asyncio.locks", "contextlib")

patch = Patch(__name__)


def watch_locks() -> None:
    """Install the lock patches."""
    if not patch.apply():
        return
    for kind in (asyncio.Lock, asyncio.Semaphore):
        kind.acquire = _for_tasks(kind.acquire)  # type: ignore[method-assign, assignment]
    acquire = _for_threads(threading.Semaphore.acquire)
    threading.Semaphore.acquire = threading.Semaphore.__enter__ = acquire  # type: ignore[method-assign]


def _for_tasks(acquire: Callable[[Any], Awaitable[bool]]) -> Callable[[Any], Awaitable[bool]]:
    @wraps(acquire)
    async def in_turn(lock: Any) -> bool:
        if Tree.any_has_spawned and (branch := _asking()) is not None and branch.task is not None:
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
        if blocking and Tree.any_has_spawned and (branch := _asking()) is not None and branch.task is None:
            tree = branch.tree
            if tree.earlier is not None and tree.earlier.unknown:
                tree.earlier.look_in_thread()
            if tree.conductor is not None and tree.conductor.orders_locks:
                tree.conductor.finish(tree.conductor.in_turn(AtLock(branch, lock)))
        return acquire(lock, blocking, timeout)

    return in_turn


def _asking() -> WatchedBranch | None:
    """Return the calling branch if application code is acquiring the lock, and may have to wait for other branches."""
    branch = outside_of_steps()
    if patch.broken or branch is None or branch.tree.earlier is None or not branch.own or branch.tree.alone:
        return None
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__") in _BETWEEN:
        frame = frame.f_back
    return None if frame is None or is_library(frame.f_globals, branch.tree.package) else branch


@patch.probe
async def _still_lock() -> bool:
    wrapped = all(hasattr(kind.acquire, "__wrapped__") for kind in (asyncio.Lock, threading.Semaphore))
    await asyncio.Lock().acquire()
    return wrapped and threading.Semaphore().acquire()
