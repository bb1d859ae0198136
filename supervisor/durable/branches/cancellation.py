"""Terminates the branches of a halted run.

All tasks are cancelled at once, so that no task sees the end of another as a result. A thread gets `Waiting` instead.

Always true: a branch that catches the exception and calls another step is terminated again, as are its ancestors.

Elsewhere: when a run is halted (conductor.py); the run's outcome (ending.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from supervisor.durable.branches.tree import upwards
from supervisor.errors import InvalidStep
from supervisor.model.outcome import InDoubt
from supervisor.model.steps import Waiting

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Branch, Tree
    from supervisor.durable.host import HostedRun


class Unwinding:
    """Terminates the branches of one run."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._late: list[Branch] = []
        self.begun = False
        self.root_cancels = 0
        """How many times the handler's own task has been cancelled by this object."""

    def waits(self, branch: Branch) -> None:
        """Register that *branch* is waiting in a call."""
        if self.begun:
            self._late.append(branch)

    @property
    def is_needed(self) -> bool:
        """Whether `cancel_all` has anything to do."""
        return not self.begun or bool(self._late)

    def cancel_all(self, why: BaseException) -> None:
        """Terminate the branches. *why* is the exception that ends the run."""
        tree, first = self._tree, not self.begun
        chosen = (
            [tree.root, *list(tree.others)]
            if first
            else [ancestor for late in self._late for ancestor in upwards(late)]
        )
        self.begun, self._late = True, []
        stopped = self._run.stop_reason is not None
        # A stopped run's task is already cancelled. Cancelling it again would interrupt its cleanup.
        spared = {
            branch
            for branch in chosen
            if first and stopped and branch.task and branch.task.cancelling() and not branch.call
        }
        self.let_pass(branch for branch in chosen if not branch.belongs)
        self.free_threads()  # first, so that none of them sees the end of another one
        for branch in dict.fromkeys(chosen):
            if branch.ended or branch in spared or not (branch.belongs or branch is tree.root):
                continue
            future = None if branch.call is None else branch.call.future
            waits = future is not None and not future.done()
            alone = branch is tree.root and tree.alone
            if future is not None and waits and (branch.task is None or (alone and not stopped)):
                branch.call = None
                future.set_exception(_raised(why, alone=alone, first=first or tree.over))
            elif branch.task is not None:
                self.root_cancels += branch.task.cancel() and branch is tree.root

    def let_pass(self, branches: Iterable[Branch]) -> None:
        """Release those *branches* that are only waiting for their turn to finish or to acquire a lock."""
        for branch in list(branches):
            call = branch.call
            if call is not None and call.kind == "branch" and call.future is not None and not call.future.done():
                call.future.set_result(call)

    @property
    def has_threads(self) -> bool:
        """Whether threads are left for `free_threads`."""
        return False

    def free_threads(self) -> None:
        """Terminate threads that are blocked on other threads outside a call. A strict run tracks none."""


def _raised(why: BaseException, *, alone: bool, first: bool) -> BaseException:
    """Choose the exception for a call. Only an unbranched handler gets *why* itself, and only if it is a step error."""
    return why if alone and first and isinstance(why, InvalidStep | InDoubt) else Waiting()
