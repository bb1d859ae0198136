"""Ends the threads of a halted run that wait for each other: at a queue, an event or a future.

Changes: raises an exception in such a thread by `PyThreadState_SetAsyncExc`, and takes it from the waiters of its
`Condition`.

For: handlers with steps that are not strict.

Why: the thread that would wake it has ended, because the job leaves its worker.

Without it: such a thread holds its job until the job's `timeout`. Use `job.spawn` and `job.wait_all`.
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
    """Ends the branches of one run."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        super().__init__(run, tree)
        self._freed: dict[Branch, float] = {}

    @property
    def has_threads(self) -> bool:
        """Whether threads are left that it may have to end."""
        return bool(self._threads())

    def _threads(self) -> list[Branch]:
        root = self._tree.root
        alive = [one for one in (root, *list(self._tree.others)) if one.thread and not one.task and not one.ended]
        # The handler may wait for any of its threads, in a `finally`.
        had_others = bool(self._tree.others or self._freed)
        return [one for one in alive if one.belongs or (one.own and not root.ended)] if had_others and patch.on else []

    def free_threads(self) -> None:
        """End the threads that wait for others without a time limit: those others are being ended."""
        states, threads, now = BranchStates(self._tree), self._threads(), time.monotonic()
        for branch in threads:
            if (found := states.condition_of(branch)) is None:
                continue
            # Afterwards it may be cleaning up. It is ended again only if no thread is left that could let it go on.
            again = now > self._freed.get(branch, now) + _CLEANS_UP_S and all(map(states.rests, threads))
            if (again or branch not in self._freed) and _interrupt(branch.thread or 0, *found):
                self._freed[branch] = now


def _interrupt(thread: int, condition: Any, waiter: Any) -> bool:
    """Raise Waiting in *thread*, in `Condition.wait`. That restores its lock after any error, as after Ctrl-C."""
    if not condition.acquire(blocking=False):
        return False
    try:  # nobody can wake the thread meanwhile, so the error comes at just that place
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
