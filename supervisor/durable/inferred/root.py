"""Calls a handler that is not strict. This is the only entry point into this package.

Elsewhere: the start and the end of each run (durable/root.py).
"""

from __future__ import annotations

from collections.abc import Awaitable

from supervisor.durable.inferred.conductor import InferredConductor
from supervisor.durable.inferred.later_run import EarlierRuns
from supervisor.durable.inferred.leftovers import heads_for_a_step
from supervisor.durable.inferred.steps import InferredSteps
from supervisor.durable.inferred.tree import WatchedTree
from supervisor.durable.inferred.watch import needs_watching, watch
from supervisor.durable.root import Root


class InferredRoot(Root):
    """The entry point for one run with inferred replay."""

    __slots__ = ()
    _tree_class = WatchedTree
    _tree: WatchedTree

    def _make_steps(self) -> InferredSteps:
        conductor = self._tree.conductor = InferredConductor(self._run, self._tree, self._host.steps)
        return InferredSteps(conductor, self._host)

    def _begin(self) -> None:
        tree = self._tree
        if self._run.handler is not None and needs_watching(self._run.handler):
            tree.watched = True
            watch(tree.loop)
        if self._run.job.token > 1 and tree.earlier is None:
            tree.earlier = EarlierRuns(self._run, tree, self._host.steps, lambda: self.steps)

    @property
    def _may_leave_tasks(self) -> bool:
        return bool(self._tree.others) and self._steps is None

    def _expect_steps(self) -> None:
        """Make the run durable if a branch is about to call a step."""
        if self._steps is None and super()._may_leave_tasks and any(map(heads_for_a_step, list(self._tree.others))):
            self._tree.expects_step = True
            _ = self.steps

    def _reading(self) -> Awaitable[None] | None:
        return None if self._tree.earlier is None else self._tree.earlier.close()

    def let_go(self) -> bool:
        """Break the run's reference cycles, if it has no branch left."""
        if is_cut := super().let_go():
            self._tree.conductor = self._tree.earlier = None
        return is_cut
