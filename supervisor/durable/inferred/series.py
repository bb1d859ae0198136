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

from supervisor.durable.branches.conductor import Conductor
from supervisor.durable.branches.ending import acted_on, follows_from
from supervisor.durable.journal.call import Call
from supervisor.durable.journal.origin import FORGOTTEN
from supervisor.errors import SupervisorError
from supervisor.model.outcome import Cancel, is_failure
from supervisor.model.steps import MAX_SERIES_STEP_BYTES, StepName, inside_step
from supervisor.runtime.causes import with_causes

if TYPE_CHECKING:
    from datetime import timedelta

    from supervisor.durable.branches.tree import Branch
    from supervisor.durable.calls.steps import WorkerSteps

asking: Final[ContextVar[WorkerSeries | None]] = ContextVar("series", default=None)
"""The series for which a call is being made."""


class WorkerSeries:
    """The calls for *branch* or, with *for_parent*, for its nearest ancestor that no library started."""

    _made: Call

    def __init__(self, steps: WorkerSteps, branch: Branch, *, for_parent: bool) -> None:
        while for_parent and branch.parent is not None and (branch.serves or not branch.own):
            branch = branch.parent
        self._steps = steps
        self.branch = branch

    def adopt(self, call: Call, caller: Branch) -> None:
        """Add *call*, which *caller* made on behalf of this series' branch, to the series."""
        call.in_series, call.max_bytes, self._made = True, MAX_SERIES_STEP_BYTES, call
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
        self, name: str, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...], *, only_asks: bool = False
    ) -> tuple[StepName, Any]:
        """Run *function* as a step."""
        call, coroutine = self._ask(self._steps.step, name, function, args, None, 1, None, 0, None)
        call.only_asks = only_asks
        value = await coroutine
        return self._name_of(call), value

    async def sleep(self, name: str, duration: float) -> None:
        """Wait for *duration*."""
        await self._ask(self._steps.sleep, name, duration)[1]

    async def wait_for(self, signal: str, within: timedelta | None) -> Any:
        """Wait for *signal*, and return its value."""
        return await self._ask(self._steps.wait_for, signal, within)[1]

    async def take_back(self, name: str, number: int) -> None:
        """Retract the stream output of a recorded step."""
        streams = self._steps.conductor.notes.opened_streams()
        streams.withdraw(name, number)
        try:
            await streams.flush()
        except SupervisorError as error:  # the library would never see this error without the engine
            self._steps.conductor.halt(error)

    @property
    def running(self) -> StepName:
        """The step whose function the caller runs in."""
        call = inside_step.get()
        assert isinstance(call, Call)
        return self._name_of(call)

    def _name_of(self, call: Call) -> StepName:
        return StepName(call.label, call.stored.number, self._steps.key_of(call))

    @property
    def catches_up(self) -> bool:
        """Whether the run is still replaying recorded steps."""
        conductor = self._steps.conductor
        return conductor.loaded and conductor.journal.wanted is not None

    def no_retry_after(self, error: BaseException, advice: str) -> None:
        """Make the job dead if *error* ends its attempt."""
        self._steps.incurable.append((error, advice))


def if_incurable(steps: WorkerSteps, error: BaseException) -> BaseException:
    """Return *error*, or a Cancel if each retry would raise it again."""
    chain = list(with_causes(error, lambda one: one.__cause__, members=True))
    again = [call.error for call in steps.conductor.failed if call.stored.again or call.stored.origin == FORGOTTEN]
    for known, advice in steps.incurable:
        ends_with_it = is_failure(error) and any(one is known for one in chain)
        if ends_with_it and not any(follows_from(known, other) for other in again):
            cancel = Cancel(advice)
            cancel.__cause__ = error
            return cancel
    return error


def failed_in_a_row(conductor: Conductor, lasts: list[Call]) -> list[Call]:
    """Return each unbroken run of failed `only_asks` calls that ends in one of *lasts*. A retry repeats them."""
    failed = {(call.lineage, call.nth): call for call in conductor.failed if call.only_asks and call.stored.origin}
    found = []
    for last in lasts:
        if (last.lineage, last.nth - 1) in failed and not acted_on(last, by_parents=True):
            nth = last.nth
            while (call := failed.get((last.lineage, nth))) is not None:
                found.append(call)
                nth -= 1
    return found
