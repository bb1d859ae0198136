"""Ends the branches of a run that is halted.

Tasks are cancelled, all at once, so that none of them sees the end of another one as a value. A thread gets Waiting:
from the call that it is in, or from its next one.

Always true: a branch that catches this and asks for another step is ended again, and so are those that wait for it.

Elsewhere: when a run is halted (conductor.py); what it ends with (ending.py).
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
    """Ends the branches of one run."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._late: list[Branch] = []
        self.begun = False
        self.root_cancels = 0
        """How often it has cancelled the handler's own task."""

    def waits(self, branch: Branch) -> None:
        """Note that *branch* waits in a call."""
        if self.begun:
            self._late.append(branch)

    @property
    def is_needed(self) -> bool:
        """Whether there is anything for `cancel_all`."""
        return not self.begun or bool(self._late)

    def cancel_all(self, why: BaseException) -> None:
        """End the branches. *why* is what the run ends with."""
        tree, first = self._tree, not self.begun
        chosen = [tree.root, *list(tree.others)] if first else [one for late in self._late for one in upwards(late)]
        self.begun, self._late = True, []
        stopped = self._run.stop_reason is not None
        # When a run is stopped, its task is cancelled already. A second time would cut its cleaning up short.
        spared = {one for one in chosen if first and stopped and one.task and one.task.cancelling() and not one.call}
        self.let_pass(one for one in chosen if not one.belongs)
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
        """Let those of *branches* go on that wait for their turn to end, or to pass a lock."""
        for branch in list(branches):
            call = branch.call
            if call is not None and call.kind == "branch" and call.future is not None and not call.future.done():
                call.future.set_result(call)

    @property
    def has_threads(self) -> bool:
        """Whether threads are left for `free_threads`."""
        return False

    def free_threads(self) -> None:
        """End the threads that wait for others outside of a call. A strict run knows of none."""


def _raised(why: BaseException, *, alone: bool, first: bool) -> BaseException:
    """What a call raises. Only a handler without branches gets the error itself, and only if that is about its step."""
    return why if alone and first and isinstance(why, InvalidStep | InDoubt) else Waiting()
