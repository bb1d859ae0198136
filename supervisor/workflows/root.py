"""Calls a handler as the root branch of its run and, if it used steps, finishes the run by the workflow rules.

Always true: in a job's first run, this module only registers the task or thread of a handler that calls no step.

Elsewhere: the rules for finishing a run (branches/ending.py).
"""

import asyncio
import inspect
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Final

from supervisor.core.model.steps import COMPENSATED_STEPS_HEADER, MAX_NOTED_JOBS, Waiting, inside_step, inside_workflow
from supervisor.core.runtime.log_handlers import is_in_log_handler
from supervisor.workflows.branches import ending, holding, replay
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.branches.tree import Branch, Tree, current_branch, follow, running
from supervisor.workflows.calls.mistakes import Mistakes
from supervisor.workflows.calls.steps import WorkerSteps
from supervisor.workflows.host import Host, HostedRun, awaiting_journal
from supervisor.workflows.journal.adopted import is_of_task_or_thread
from supervisor.workflows.journal.journal import Entry
from supervisor.workflows.journal.origin import FORGOTTEN
from supervisor.workflows.queries.steps import INFERRED, PAST, StoredStep

_steps_lock: Final = threading.Lock()
_NO_THREAD: Final = 0  # no thread has this id


class Root:
    """The entry point through which the host calls the handler for one run."""

    __slots__ = ("_earlier", "_host", "_progress", "_run", "_steps", "_tree", "mistakes")

    def __init__(self, run: HostedRun, host: Host) -> None:
        self._run = run
        self._host = host
        self._steps: WorkerSteps | None = None
        self._earlier: tuple[list[StoredStep], float] | None = None  # the job's rows, and when they were read
        self._progress: tuple[float, str | None] | None = None  # reported before the first step
        self._tree = Tree(run.job.id)
        self.mistakes: Mistakes | None = None
        """Only a `@workflow` has them."""
        if run.handler is not None and run.handler.is_workflow:
            self.mistakes = Mistakes(run, self._tree, host, self._refuse_effect)
            host.watch_statements()

    @property
    def _has_history(self) -> bool:
        """Whether earlier runs may have recorded steps. A call in any task or thread must know them at once."""
        job, handler = self._run.job, self._run.handler
        if job.token == 1:
            return COMPENSATED_STEPS_HEADER in job.headers
        return handler is not None and handler.batch is None and handler.steps is not False

    def _open_if_recorded(self) -> None:
        """Let the rules for steps decide about an error that came before the first call, if steps are recorded."""
        if self._earlier is not None and any(row.kind != INFERRED for row in self._earlier[0]):
            self._create_steps_once()

    @property
    def steps(self) -> WorkerSteps:
        """The run's step API, created on first use. This is thread-safe."""
        return self._steps or self._create_steps_once()

    def _create_steps_once(self) -> WorkerSteps:
        with _steps_lock:
            if (steps := self._steps) is None:
                conductor = Conductor(self._run, self._tree, self._host.steps, replay.advance)
                if self._earlier is not None:
                    conductor.open(self._earlier[0])
                    conductor.journal.read_at = self._earlier[1]
                steps = self._steps = WorkerSteps(conductor, self._host)
                if self._progress is not None:
                    steps.progress(*self._progress)
        return steps

    def takes_progress(self, share: float, note: str | None) -> bool:
        """Note the run's progress. Return whether the engine stores it, as it does from the first step onwards."""
        self._progress = share, note
        if (steps := self._steps) is not None:
            steps.progress(share, note)
        return steps is not None

    @property
    def state(self) -> str | None:
        """The job's state as JSON text, if this run has set or replayed one."""
        reports = None if self._steps is None else self._steps.conductor.notes.reports
        return None if reports is None else reports.state

    def _refuse_effect(self, what: str, reason: str) -> None:
        if not self.steps.conductor.is_older:  # its earlier runs have done this already, and refusing would not undo it
            self.steps.refuse(what, reason, is_step=False)

    def note_enqueued(self, jobs: Iterable[tuple[int, str]]) -> None:
        """Note the ids and kinds of new *jobs*, if a `@handler` has enqueued them outside a step."""
        tree = self._tree
        if self.mistakes is None and tree.in_handler and inside_step.get() is None and not is_in_log_handler():
            if tree.enqueued is None:
                tree.enqueued = deque(maxlen=MAX_NOTED_JOBS)
            tree.enqueued.extend(jobs)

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
        root.coroutine, running[task] = coroutine, root
        current_branch.set(root)
        context_token = None if self.mistakes is None else inside_workflow.set(self.mistakes)
        try:
            try:
                if self._has_history:
                    with awaiting_journal(self._run):
                        await self._read_first(coroutine.close)
                value = await follow(root, coroutine)
                self._run.handler_returned()
                if self._run.handler is not None and self._run.handler.expects_steps:
                    self._host.exit_if_forked(None)
                    try:  # noqa: SIM105 - `suppress` costs three calls for each job
                        await asyncio.sleep(0)  # so that a new task's step is refused while that can still fail the job
                    except asyncio.CancelledError:  # the handler has returned, so there is nothing to interrupt
                        pass
            except BaseException as error:
                if isinstance(error, Exception):
                    self._open_if_recorded()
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
            tree.over, tree.loop_thread, root.coroutine, root.task = True, None, None, None
            final_error = None  # its traceback refers to this frame
            del running[task]
            if context_token is not None:
                inside_workflow.set(None)  # `reset` would fail if the garbage collector closes this coroutine

    async def _end(self, steps: WorkerSteps, error: BaseException | None, task: asyncio.Task[Any]) -> Any:
        self._host.exit_if_forked(error)
        for _ in range(steps.conductor.unwinding.root_cancel_count):
            task.uncancel()  # otherwise a middleware's timeout would mistake these cancellations for its own
        return await ending.end(steps, error)

    def _end_in_thread(self, steps: WorkerSteps, error: BaseException | None) -> Any:
        self._host.exit_if_forked(error)
        return steps.conductor.finish(ending.end(steps, error))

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
                if self._has_history and asyncio._get_running_loop() is None:
                    with awaiting_journal(self._run):
                        self._host.steps.finish(self._read_first())
                value = call()
                if not (is_awaitable := inspect.isawaitable(value)):
                    self._run.handler_returned()
            except BaseException as error:
                if isinstance(error, Exception):
                    self._open_if_recorded()
                if self._steps is None or isinstance(error, KeyboardInterrupt):
                    raise
                if (final_error := self._end_in_thread(self._steps, error)) is error:
                    raise
            else:
                if is_awaitable:
                    return self.awaited(value if inspect.iscoroutine(value) else _awaiting(value))
                if self._steps is None or ending.needs_no_cleanup(self._steps):
                    return value
                if (final_error := self._end_in_thread(self._steps, None)) is None:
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
        """Read what earlier runs have recorded. A run that need not reach any of it stays plain until a call."""
        run = self._run
        try:
            if self._steps is None and self._earlier is None:
                rows = await self._host.steps.load(run)
                self._earlier = rows, time.monotonic()
                if [row.kind for row in rows] == [INFERRED] and (outcome := holding.held_before(run.job)):
                    run.suspend_outcome = outcome
                    raise Waiting
                if not any(map(_binds_the_run, rows)):
                    return
            await self.steps.conductor.load()
        except BaseException:
            on_error()
            raise

    def let_go(self) -> bool:
        """Break the run's reference cycles, once it has ended and its middleware and error hooks have returned.

        The objects are then freed immediately. The garbage collector costs a tenth of a short job's time, and may not
        run before the local variables in many tracebacks have filled the memory. Code that kept the `Job` can still
        reach the run, and its calls are rejected as too late. Returns False if a branch is still alive.
        """
        if self._steps is not None:
            self._steps.forget_values()
            if self._steps.conductor.task is not None or not self._steps.conductor.loaded:
                return False
        if self._tree.others:
            return False
        self._tree.root_key, self.mistakes = _NO_THREAD, None
        return True


def _binds_the_run(row: StoredStep) -> bool:
    """Return whether a run must reach the recorded step *row*, or be checked against it before the handler starts."""
    if row.kind == INFERRED or row.origin == FORGOTTEN:
        return False
    return row.kind == PAST or Entry(row).must_be_reached() or is_of_task_or_thread(row)


async def _awaiting(value: Awaitable[Any]) -> Any:
    return await value
