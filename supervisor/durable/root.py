"""Calls a handler as the root branch of its run and, if it used steps, finishes the run by the workflow rules.

Always true: in a job's first run, this module only registers the task or thread of a handler that calls no step.

Elsewhere: the rules for finishing a run (branches/ending.py).
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.branches import ending, holding
from supervisor.durable.branches.conductor import Conductor
from supervisor.durable.branches.tree import Branch, Tree, current_branch, follow, running
from supervisor.durable.calls.mistakes import Mistakes
from supervisor.durable.calls.steps import WorkerSteps
from supervisor.durable.journal.adopted import is_of_task_or_thread
from supervisor.durable.queries.steps import INFERRED, StoredStep
from supervisor.model.steps import COMPENSATED_STEPS_HEADER, Waiting, inside_workflow

if TYPE_CHECKING:
    from supervisor.durable.host import Host, HostedRun

_steps_lock: Final = threading.Lock()
_NO_THREAD: Final = 0  # no thread has this id


class Root:
    """The entry point through which the host calls the handler for one run."""

    __slots__ = ("_earlier", "_host", "_run", "_steps", "_tree", "mistakes")

    def __init__(self, run: HostedRun, host: Host) -> None:
        self._run = run
        self._host = host
        self._steps: WorkerSteps | None = None
        self._earlier: tuple[list[StoredStep], float] | None = None  # the job's rows, and when they were read
        self._tree = Tree(run.job.id)
        self.mistakes: Mistakes | None = None
        """Only a `@workflow` has them."""
        if run.handler is not None and run.handler.is_workflow:
            self.mistakes = Mistakes(run, self._tree, host)
            host.watch_statements()

    @property
    def _may_leave_tasks(self) -> bool:
        """Whether a task that the handler has just created may still call a step."""
        return self._run.handler is not None and self._run.handler.expects_steps

    @property
    def _must_load_first(self) -> bool:
        """Whether the recorded steps must be loaded before the handler starts: for `job.version`, or a new key."""
        job, handler = self._run.job, self._run.handler
        return COMPENSATED_STEPS_HEADER in job.headers or (
            job.token > 1 and handler is not None and (handler.version or 1) > 1
        )

    @property
    def _must_read_first(self) -> bool:
        """Whether that is so, or inferred replay may have run the job. A call in any task must know that at once."""
        job, handler = self._run.job, self._run.handler
        if job.token == 1:
            return COMPENSATED_STEPS_HEADER in job.headers
        if self._must_load_first:
            return True
        return handler is not None and not handler.is_workflow and handler.batch is None and handler.steps is not False

    @property
    def _ended_without_loading(self) -> bool:
        """Whether a workflow has ended before its first call, although earlier runs may have recorded steps."""
        run = self._run
        if self._steps is not None or run.job.token == 1 or run.stop_reason is not None:
            return False
        return self.mistakes is not None

    async def _report_skipped(self) -> None:
        """Warn if a workflow that has returned before its first call has recorded steps. The job is done anyway."""
        conductor = self.steps.conductor
        await conductor.load()
        if self.mistakes is not None and conductor.loaded and (skipped := conductor.journal.skipped()):
            await self.mistakes.report_skipped_steps(skipped)

    @property
    def steps(self) -> WorkerSteps:
        """The run's step API, created on first use. This is thread-safe."""
        return self._steps or self._create_steps_once()

    def _create_steps_once(self) -> WorkerSteps:
        with _steps_lock:
            if (steps := self._steps) is None:
                conductor = Conductor(self._run, self._tree, self._host.steps)
                if self._earlier is not None:
                    conductor.open(self._earlier[0])
                    conductor.journal.read_at = self._earlier[1]
                steps = self._steps = WorkerSteps(conductor, self._host)
        return steps

    @property
    def is_durable(self) -> bool:
        """Whether the handler has called a step."""
        return self._steps is not None

    @staticmethod
    def branch_of(task_or_thread: asyncio.Task[Any] | int) -> Branch | None:
        """The branch, of any run in this process, that this task or the thread with this id executes."""
        return running.get(task_or_thread)

    async def awaited(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Await the *coroutine* of a handler in the current task."""
        tree, root = self._tree, self._tree.root
        loop = tree.loop = asyncio.get_running_loop()
        tree.loop_thread = threading.get_ident()
        task = tree.root_key = root.task = asyncio.current_task(loop)
        assert task is not None
        running[task] = root
        current_branch.set(root)
        context_token = None if self.mistakes is None else inside_workflow.set(self.mistakes)
        try:
            try:
                if self._must_read_first:
                    await self._read_first(coroutine.close)
                value = await follow(root, coroutine)
                if self._may_leave_tasks:
                    await asyncio.sleep(0)  # so that its step is refused while that can still fail the job
                if self._ended_without_loading:
                    await self._report_skipped()
                    return value
            except BaseException as error:
                if isinstance(error, Exception) and self._ended_without_loading:
                    await self.steps.conductor.load()
                if self._steps is None or isinstance(error, GeneratorExit):
                    raise
                if (final_error := await self._end(self._steps, error, task)) is error:
                    raise
            else:
                if self._steps is None or ending.needs_no_cleanup(self._steps):
                    return value
                if (final_error := await self._end(self._steps, None, task)) is None:
                    return value
            assert final_error is not None
            raise final_error
        finally:
            tree.over, tree.loop_thread, root.task = True, None, None
            final_error = None  # its traceback refers to this frame
            del running[task]
            if context_token is not None:
                inside_workflow.set(None)  # `reset` would fail if the garbage collector closes this coroutine

    async def _end(self, steps: WorkerSteps, error: BaseException | None, task: asyncio.Task[Any]) -> Any:
        for _ in range(steps.conductor.unwinding.root_cancel_count):
            task.uncancel()  # otherwise a middleware's timeout would mistake these cancellations for its own
        return await ending.end(steps, error, self.mistakes)

    def call_handler(self, call: Callable[[], Any]) -> Any:
        """Call a synchronous handler in the current thread. If the handler returns an awaitable, so does this."""
        tree, root = self._tree, self._tree.root
        key = tree.root_key = threading.get_ident()
        outer_branch, running[key] = running.get(key), root
        current_branch.set(root)
        is_awaitable, context_token = False, None
        if self.mistakes is not None:
            self._host.watch_statements()
            context_token = inside_workflow.set(self.mistakes)
        try:
            try:
                if self._must_read_first:
                    self._wait_in_thread(self._read_first)
                value = call()
            except BaseException as error:
                if isinstance(error, Exception) and self._ended_without_loading:
                    self._wait_in_thread(self._load)
                if self._steps is None or isinstance(error, KeyboardInterrupt):
                    raise
                if (
                    final_error := self._steps.conductor.finish(ending.end(self._steps, error, self.mistakes))
                ) is error:
                    raise
            else:
                if is_awaitable := inspect.isawaitable(value):
                    return self.awaited(value if inspect.iscoroutine(value) else _awaiting(value))
                if self._ended_without_loading:
                    self._wait_in_thread(self._report_skipped)
                    return value
                if self._steps is None or ending.needs_no_cleanup(self._steps):
                    return value
                if (final_error := self._steps.conductor.finish(ending.end(self._steps, None, self.mistakes))) is None:
                    return value
            assert final_error is not None
            raise final_error
        finally:
            tree.over, final_error = not is_awaitable, None
            if context_token is not None:
                inside_workflow.reset(context_token)
            if outer_branch is None:
                del running[key]
            else:
                running[key] = outer_branch

    async def _read_first(self, on_error: Callable[[], None] = lambda: None) -> None:
        """Read what earlier runs have recorded. Usually the run still counts as plain until it makes a call."""
        run = self._run
        try:
            if self._steps is not None or self._must_load_first:
                await self._load()
            elif self._earlier is None:
                rows = await self._host.steps.load(run)
                self._earlier = rows, time.monotonic()
                if any(map(is_of_task_or_thread, rows)):  # the handler must not return without that task
                    await self._load()
                elif [row.kind for row in rows] == [INFERRED] and (outcome := holding.held_before(run.job)):
                    run.suspend_outcome = outcome
                    raise Waiting
        except BaseException:
            on_error()
            raise

    async def _load(self) -> None:
        await self.steps.conductor.load()

    def _wait_in_thread(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if asyncio._get_running_loop() is None:
            self._host.steps.finish(work())

    def let_go(self) -> bool:
        """Break the run's reference cycles, once it has ended and its middleware and error hooks have returned.

        The objects are then freed immediately. The garbage collector costs a tenth of a short job's time, and may not
        run before the local variables in many tracebacks have filled the memory. Code that kept the `Job` can still
        reach the run, and its calls are rejected as too late. Returns False if a branch is still alive.
        """
        if self._steps is not None:
            self._steps.forget_values()
        if self._tree.others or not (self._steps is None or self._steps.conductor.break_cycles()):
            return False
        self._tree.root_key, self.mistakes = _NO_THREAD, None
        return True


async def _awaiting(value: Awaitable[Any]) -> Any:
    return await value
