"""Terminates threads of a halted run that are blocked on each other, at a queue, an event or a future.

Changes: raises an exception in the blocked thread with `PyThreadState_SetAsyncExc`, and removes the thread from the
waiters of its `Condition`.

For: handlers that use steps and are not strict.

Why: the thread that would wake it has exited, because the job is releasing its worker.

Without it: a blocked thread keeps its job running until the job's `timeout`. Use `job.spawn` and `job.wait_all`.
"""

from __future__ import annotations

import ctypes
import threading
import time
from typing import Any, Final

from supervisor.durable.branches.cancellation import Unwinding
from supervisor.durable.branches.tree import Branch, Tree
from supervisor.durable.host import HostedRun
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.model.steps import Waiting
from supervisor.patches import Patch

_CLEANS_UP_S: Final = 1.0

patch = Patch(__name__)


class InferredUnwinding(Unwinding):
    """Terminates the branches of one run, including blocked threads."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        super().__init__(run, tree)
        self._freed: dict[Branch, float] = {}

    @property
    def has_threads(self) -> bool:
        """Whether any threads remain that may have to be terminated."""
        return bool(self._threads())

    def _threads(self) -> list[Branch]:
        if not (self._tree.others or self._freed) or not patch.on:
            return []
        root = self._tree.root
        alive = [one for one in (root, *list(self._tree.others)) if one.thread and not one.task and not one.ended]
        # The handler may wait for any of its threads, in a `finally`.
        return [one for one in alive if one.belongs or (one.own and not root.ended)]

    def free_threads(self) -> None:
        """Terminate threads that wait for other threads without a timeout, because those are being terminated."""
        if not (threads := self._threads()):
            return
        states, now = BranchStates(self._tree), time.monotonic()
        for branch in threads:
            if (found := states.condition_of(branch)) is None:
                continue
            # A freed thread may be cleaning up. Interrupt it again only if no remaining thread could wake it.
            again = now > self._freed.get(branch, now) + _CLEANS_UP_S and all(map(states.rests, threads))
            if (again or branch not in self._freed) and _interrupt(branch.thread or 0, *found):
                self._freed[branch] = now


def _interrupt(thread: int, condition: Any, waiter: Any) -> bool:
    """Raise Waiting in *thread* inside `Condition.wait`, which reacquires its lock on any error, as on Ctrl-C."""
    if not condition.acquire(blocking=False):
        return False
    try:  # nothing can wake the thread meanwhile, so the exception is raised exactly there
        if waiter not in condition._waiters:
            return False
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(Waiting))
        condition._waiters.remove(waiter)
        waiter.release()
        return True
    finally:
        condition.release()


@patch.probe
def _has_what_it_needs() -> bool:
    return hasattr(ctypes.pythonapi, "PyThreadState_SetAsyncExc") and hasattr(threading.Condition(), "_waiters")
