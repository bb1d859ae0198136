"""Calls a handler as the root of its branches, and ends its run by the rules of durable jobs if it has used a step.

Always true: for a handler that asks for no step, this only notes its task or thread.

Elsewhere: the rules (branches/ending.py).
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.branches import ending
from supervisor.durable.branches.tree import Tree, running
from supervisor.durable.calls.steps import WorkerSteps
from supervisor.durable.inferred.later_run import EarlierRuns
from supervisor.durable.inferred.leftovers import heads_for_a_step
from supervisor.durable.inferred.locks import watch_locks
from supervisor.durable.inferred.time_limits import watch_passed_limits, watch_time_limits
from supervisor.durable.inferred.watch import follow, watch

if TYPE_CHECKING:
    from supervisor.worker.job_services import Offers
    from supervisor.worker.run import Run

_making: Final = threading.Lock()
_NOBODY: Final = 0  # no thread has this id


class Root:
    """The handler of one run."""

    __slots__ = ("_offers", "_run", "_steps", "_tree")

    def __init__(self, run: Run, offers: Offers) -> None:
        self._run = run
        self._offers = offers
        self._steps: WorkerSteps | None = None
        self._tree = Tree("" if run.handler is None else str(run.handler.fn.__module__).partition(".")[0], run.job.id)
        if run.job.token > 1:
            self._tree.earlier = EarlierRuns(run, self._tree, offers.steps, lambda: self.steps)
            watch_locks()
            watch_time_limits()

    @property
    def steps(self) -> WorkerSteps:
        """The steps of the run. Any thread may be the first to ask."""
        if not self.is_durable:
            with _making:
                self._steps = self._steps or WorkerSteps(self._run, self._tree, self._offers)
        assert self._steps is not None
        return self._steps

    @property
    def is_durable(self) -> bool:
        """Whether the handler has asked for a step."""
        return self._steps is not None

    async def awaited(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Await the *coroutine* of a handler in the current task."""
        tree, root = self._tree, self._tree.root
        loop = tree.loop = asyncio.get_running_loop()
        tree.loop_thread = threading.get_ident()
        watch(loop)
        watch_passed_limits()
        task = tree.root_key = root.task = asyncio.current_task(loop)
        assert task is not None
        root.coroutine, running[task] = coroutine, root
        try:
            try:
                value = await follow(root, coroutine)
                if tree.others and self._steps is None:
                    await asyncio.sleep(0)  # a task that it has just made may ask for a step
                    self._expect_steps()
            except BaseException as error:
                if self._steps is None or isinstance(error, GeneratorExit):
                    raise
                if (ends := await self._end(self._steps, error, task)) is error:
                    raise
            else:
                if self._steps is None or ending.is_over(self._steps):
                    return value
                if (ends := await self._end(self._steps, None, task)) is None:
                    return value
            assert ends is not None
            raise ends
        finally:
            tree.over, tree.loop_thread, root.coroutine, root.task = True, None, None, None
            del running[task]
            if tree.earlier is not None:
                await tree.earlier.close()

    def _expect_steps(self) -> None:
        """The handler has returned without a step. Make its run durable if a branch is on its way to one."""
        if any(map(heads_for_a_step, list(self._tree.others))):
            _ = self.steps

    async def _end(self, steps: WorkerSteps, error: BaseException | None, task: asyncio.Task[Any]) -> Any:
        for _ in range(steps.conductor.unwinding.root_cancels):
            task.uncancel()  # else a time limit of middleware would take them for its own
        return await ending.end(steps, error)

    def called(self, call: Callable[[], Any]) -> Any:
        """Call a plain handler in the current thread. If that returns an awaitable, so does this."""
        tree, root = self._tree, self._tree.root
        watch(None)
        key = tree.root_key = root.thread = threading.get_ident()
        outer, running[key] = running.get(key), root
        goes_on = False
        try:
            try:
                value = call()
            except BaseException as error:
                if self._steps is None or isinstance(error, KeyboardInterrupt):
                    raise
                if (ends := self._steps.conductor.finish(ending.end(self._steps, error))) is error:
                    raise
            else:
                if goes_on := inspect.isawaitable(value):
                    return self.awaited(value if inspect.iscoroutine(value) else _awaiting(value))
                if tree.others and self._steps is None:
                    self._expect_steps()
                if self._steps is None or ending.is_over(self._steps):
                    return value
                if (ends := self._steps.conductor.finish(ending.end(self._steps, None))) is None:
                    return value
            assert ends is not None
            raise ends
        finally:
            tree.over = not goes_on
            if outer is None:
                del running[key]
            else:
                running[key] = outer

    def let_go(self) -> None:
        """The run has succeeded, and its middleware has returned. Cut the cycles of references among its objects.

        They are then freed at once; the garbage collector needs a tenth of a short job's time for that. Code that has
        kept the `Job` still reaches all of them, and is refused as too late. While a branch lives, nothing is cut.
        """
        run, tree = self._run, self._tree
        if not tree.others and (tree.conductor is None or tree.conductor.quiet):
            run.context = run.root = tree.conductor = None
            tree.root_key = _NOBODY


async def _awaiting(value: Awaitable[Any]) -> Any:
    return await value
