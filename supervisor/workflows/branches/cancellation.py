"""Terminates the branches of a halted run.

All tasks are cancelled at once, so that no task sees the end of another as a result. A thread gets `Waiting` instead.

Always true: a branch that catches the exception and calls another step is terminated again, as are its ancestors.

Elsewhere: when a run is halted (conductor.py); the run's outcome (ending.py).
"""

from supervisor.core.model.outcome import InDoubt
from supervisor.core.model.steps import Waiting
from supervisor.errors import InvalidStep
from supervisor.workflows.branches.tree import Branch, Tree, upwards
lazy from supervisor.workflows.host import HostedRun


class Unwinding:
    """Terminates the branches of one run."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._late: list[Branch] = []  # branches that have made a call since the last `cancel_all`
        self.begun = False
        self.root_cancel_count = 0
        """How many times the handler's own task has been cancelled by this object."""

    def register_waiting(self, branch: Branch) -> None:
        """Register that *branch* is waiting in a call."""
        if self.begun:
            self._late.append(branch)

    @property
    def is_needed(self) -> bool:
        """Whether `cancel_all` has anything to do."""
        return not self.begun or bool(self._late)

    def cancel_all(self, error: BaseException) -> None:
        """Terminate the branches. *error* is the exception that ends the run."""
        tree, is_first = self._tree, not self.begun
        branches = (
            [tree.root, *list(tree.others)]
            if is_first
            else [ancestor for late in self._late for ancestor in upwards(late)]
        )
        self.begun, self._late = True, []
        stopped = self._run.stop_reason is not None
        # A stopped run's task is already cancelled. Cancelling it again would interrupt its cleanup.
        spared = {
            branch
            for branch in branches
            if is_first and stopped and branch.task and branch.task.cancelling() and not branch.call
        }
        for branch in dict.fromkeys(branches):
            if branch.ended or branch in spared:
                continue
            future = None if branch.call is None else branch.call.future
            is_waiting = future is not None and not future.done()
            is_alone = branch is tree.root and tree.alone
            if future is not None and is_waiting and (branch.task is None or (is_alone and not stopped)):
                branch.call = None
                future.set_exception(_exception_for_call(error, is_alone=is_alone, is_first=is_first or tree.over))
            elif branch.task is not None:
                self.root_cancel_count += branch.task.cancel() and branch is tree.root


def _exception_for_call(error: BaseException, *, is_alone: bool, is_first: bool) -> BaseException:
    """Choose what a call raises. Only an unbranched handler gets *error* itself, and only if it is a step error."""
    return error if is_alone and is_first and isinstance(error, InvalidStep | InDoubt) else Waiting()
