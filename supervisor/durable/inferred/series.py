"""A *series* is the steps that a library calls on behalf of a branch, such as those of one agent run.

A library makes its calls in its own tasks, whose number and names depend on its version and on timing. The calls are
therefore attributed to the branch that called the library, whichever task makes them.

Always true: the ends of the library's tasks are not recorded. Whatever they return to the branch came from its steps.

Elsewhere: the contract of each method (`Series` in model/steps.py); a series whose attempt failed (branches/ending.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.journal.call import CANCELLED, Call, label_of
from supervisor.durable.journal.origin import Origin
from supervisor.model.steps import MAX_SERIES_STEP_BYTES, StepName, inside_step

if TYPE_CHECKING:
    from datetime import timedelta

    from supervisor.durable.branches.tree import Branch
    from supervisor.durable.calls.steps import WorkerSteps

asking: Final[ContextVar[WorkerSeries | None]] = ContextVar("series", default=None)
"""The series for which a call is being made."""


class WorkerSeries:
    """The calls for *branch* or, with *for_parent*, for its nearest ancestor that no library started."""

    _made: Call
    _first: Call | None = None

    def __init__(self, steps: WorkerSteps, branch: Branch, *, for_parent: bool) -> None:
        while for_parent and branch.parent is not None and (branch.serves or not branch.own):
            branch = branch.parent
        self._steps = steps
        self.branch = branch

    def adopt(self, call: Call, caller: Branch) -> None:
        """Add *call*, which *caller* made on behalf of this series' branch, to the series."""
        call.in_series, call.max_bytes, self._made = True, MAX_SERIES_STEP_BYTES, call
        self._first = self._first or call
        helper: Branch | None = caller
        while helper is not None and helper is not self.branch:
            helper.serves = helper.serves or not helper.own
            helper = helper.parent

    def _ask(self, method: Callable[..., Any], *args: Any) -> tuple[Call, Any]:
        outer = asking.set(self)
        try:
            coroutine = method(*args)
        finally:
            asking.reset(outer)
        return self._made, coroutine

    async def step(
        self,
        name: str,
        function: Callable[..., Awaitable[Any]],
        args: tuple[Any, ...],
        *,
        only_asks: bool = False,
        exact: bool = False,
    ) -> tuple[StepName, Any]:
        """Run *function* as a step."""
        call, coroutine = self._ask(self._steps.step, name, function, args, None, 1, None, 0, None)
        call.only_asks, call.is_exact = only_asks, exact
        value = await coroutine
        return self._name_of(call), value

    async def sleep(self, name: str, duration: float) -> None:
        """Wait for *duration*."""
        await self._ask(self._steps.sleep, name, duration)[1]

    async def wait_for(self, signal: str, within: timedelta | None) -> Any:
        """Wait for *signal*, and return its value."""
        return await self._ask(self._steps.wait_for, signal, within)[1]

    @property
    def running(self) -> StepName:
        """The step whose function the caller runs in."""
        call = inside_step.get()
        assert isinstance(call, Call)
        return self._name_of(call)

    def _name_of(self, call: Call) -> StepName:
        return StepName(call.stored.name, call.label, call.stored.number, self._steps.key_of(call))

    @property
    def catches_up(self) -> bool:
        """Whether the run is still replaying recorded steps."""
        conductor = self._steps.conductor
        return conductor.loaded and conductor.journal.wanted is not None

    def refuse_left_out(self, counts: Callable[[str], bool], reason: str) -> None:
        """Halt the run if it has passed a finished step of this series whose name *counts*."""
        journal, first, latest = self._steps.conductor.journal, self._first, self._made.step
        if first is None or first.step is None or latest is None or journal.wanted is None:
            return
        branch = Origin.of(first.step).branch
        for entry in journal.to_come():
            step = entry.step
            if step.place >= latest.place:
                return
            if step.place > first.step.place and entry.origin.branch == branch:
                if step.name == first.name:  # the next series begins
                    return
                if step.state == "done" and step.seen != CANCELLED and counts(step.name):
                    self._steps.refuse(label_of(step), reason)
