"""Run one handler as a worker does, but without a worker.

The payload is decoded, the timeout applies, and the worker's own rules decide how the run ended. There are differences:
a plain handler runs in the caller's thread (in a drain on an async connection, in a thread of its own). There is no
scoreboard and no lease, and a handler that ignores its timeout is not killed. A batch handler gets one job at a time.
"""

import asyncio
import inspect
import json
import math
import time
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Any, ClassVar, Final, cast
from weakref import WeakSet

from supervisor.core.client.inheriting import drained_run, hidden_from_hooks, parent_headers
from supervisor.core.model import thread_calls
from supervisor.core.model.batch import split_batch_result
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.finders import find_handler, unknown_kind
from supervisor.core.model.handler import Handler, registry
from supervisor.core.model.hooks import Hooks
from supervisor.core.model.inherited import shared_batch_headers
from supervisor.core.model.job_timeout import effective_timeout
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.progress_timeout import progress_timeout_of
from supervisor.core.model.transitions import JobEvent
from supervisor.errors import InvalidHandler, WorkflowWarning
from supervisor.service.inline import own_loop
from supervisor.service.inline.hooks import hooks_needed_for, start_value_overrides
from supervisor.service.inline.job_services import ConnectionStore, InlineStore
from supervisor.service.inline.mistakes import mistakes_in, warnings_in
from supervisor.service.inline.session_check import SessionCheck, warn_of_session_state
from supervisor.service.worker.hooks.running_hooks import RunningHooks, SyncCaller, call_on_loop, in_one_context
from supervisor.service.worker.running.invoke import job_of, reject_generator
from supervisor.service.worker.running.run_outcome import failure_of, outcome_of_error
from supervisor.service.worker.services.job_services import WorkerRunServices
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.state.run import Run

_warning_registry: Final[dict[Any, Any]] = {}  # the registry in which `warnings` notes what it has shown
_tracked_loops: Final[WeakSet[asyncio.AbstractEventLoop]] = WeakSet()


class Services(WorkerRunServices):
    """The services behind the Job object of a handler in a test."""

    __slots__ = ()
    in_test = True
    stands_in = True

    @property
    def conn(self) -> object:
        """The connection on which the job was claimed; None if it runs without a database."""
        return getattr(self._shared.steps, "conn", None)

    @property
    def outer_blocks(self) -> Sequence[tuple[Any, Any]]:
        """The caller's `atomic()` blocks, which a worker would not have."""
        return self._shared.outer_blocks

    def cancelled(self) -> bool:
        """Whether the run is to stop. No timer watches a plain handler, so its timeout is checked here."""
        self.check_timeout()
        return super().cancelled()

    def check_timeout(self) -> None:
        """Ask the run to stop if its timeout has passed."""
        if time.monotonic() >= self._run.deadline:
            self._run.stop("timeout")


class InlineRun:
    """One run of a handler. After it, `run.outcome` says how it ended. `run.handler` is None if the kind is unknown.

    Args:
        shared: What the Job object of the handler needs from its surroundings (job_services.py).
        cancel: Ask the handler to stop as soon as it has begun.
        drain_session: The session of `drain`, if that runs the job. Its test may have enqueued for several tenants, so
            `on_enqueue` hooks must not see the test's context variables.

    Attributes:
        value: What the handler has returned.
    """

    services: ClassVar[type[Services]] = Services

    def __init__(
        self, job: ClaimedJob, shared: SharedServices, *, cancel: bool = False, drain_session: int = 0
    ) -> None:
        self.run = Run(job, 0)
        self.exception: BaseException | None = None
        self.value: object = None
        self._cancel = cancel
        self._drain_session = drain_session
        self._shared = shared
        shared.hooks.start_values.update(start_value_overrides)

    @property
    def state(self) -> Any:
        """The last state that the handler has set, as JSON data."""
        return json.loads((self.run.root and self.run.root.state) or "null")

    def perform(self) -> None:
        """Run the handler now. An `async def` handler runs in an event loop of its own."""
        handler = self._prepare()
        if handler is None:
            return
        with self._as_parent(handler):
            if handler.is_async:
                own_loop.run(self._await(handler))
            elif self._needs_hooks(handler):
                own_loop.run(self._call_within_hooks(handler, own_loop.call_outside_loop))
            else:
                self._call(handler)
        if (check := self._session_check()) is not None:
            warn_of_session_state(handler, check.take_findings())
        self._report_mistakes(handler)

    async def perform_async(self) -> None:
        """Run the handler in the current event loop. A plain handler runs in a thread."""
        handler = self._prepare()
        if handler is None:
            return
        with self._as_parent(handler):
            if handler.is_async:
                await self._await(handler)
            elif self._needs_hooks(handler):
                with _one_thread() as in_thread:
                    await self._call_within_hooks(handler, in_thread)
            else:
                await asyncio.to_thread(self._call, handler)
        if (check := self._session_check()) is not None:
            warn_of_session_state(handler, await asyncio.to_thread(check.take_findings))
        self._report_mistakes(handler)

    def _session_check(self) -> SessionCheck | None:
        store = self._shared.steps
        return store.savepoints.check if isinstance(store, ConnectionStore) and not self._shared.rehearsal else None

    def _report_mistakes(self, handler: Handler[...]) -> None:
        """Warn about the mistakes of a workflow. This waits for the end of the run, where no handler can catch it."""
        if self._shared.rehearsal or self.run.root is None or (mistakes := self.run.root.mistakes) is None:
            return
        if mistakes.refusal is not None:
            raise mistakes.refusal
        for file, line, text in (*warnings_in(handler), *mistakes.found.values()):
            warnings.warn_explicit(text, WorkflowWarning, file, line, handler.module, _warning_registry)

    @contextmanager
    def _as_parent(self, handler: Handler[...]) -> Iterator[None]:
        """Let the jobs that are added in the block inherit from this one."""
        context_token = parent_headers.set(shared_batch_headers([self.run.job.headers], handler.batch_by))
        run_token = drained_run.set((self.run, self._drain_session) if self._drain_session else None)
        try:
            with hidden_from_hooks() if self._drain_session else nullcontext():
                yield
        finally:
            drained_run.reset(run_token)
            parent_headers.reset(context_token)

    def timeouts_of(self, handler: Handler[...]) -> tuple[float | None, float | None]:
        """The seconds that the run may take: in all, and without progress."""
        job = self.run.job
        timeout = effective_timeout(job.timeout_s, handler, job.headers)
        return timeout, progress_timeout_of(job.headers, handler)

    def hooks_for(self, handler: Handler[...]) -> Hooks:
        """The hooks that are called around the run."""
        return hooks_needed_for(handler)

    def _prepare(self) -> Handler[...] | None:
        run, job = self.run, self.run.job
        handler = registry().get(job.kind) or find_handler(job.kind)
        run.started = time.monotonic()
        if handler is None:
            error = unknown_kind(job.kind, job.payload)
            self._record_outcome(outcome_of_error(run, error), error)
            return None
        if not self._shared.rehearsal and (mistakes := mistakes_in(handler)):
            raise InvalidHandler(handler.kind, "\n".join(mistakes))
        run.handler = handler
        run.batch_runs = None if handler.batch is None else [run]
        if job.timeout_s == 0:
            self._record_outcome(Outcome.expired())
            return None
        self._services = self.services(run, self._shared)
        return handler

    def _begin(self, handler: Handler[...]) -> None:
        """Start the run's time. As in a worker, its event loop, its thread and the start hooks do not count."""
        run = self.run
        timeout, progress_timeout = self.timeouts_of(handler)
        run.started = time.monotonic()
        run.set_deadline(timeout, progress_timeout)
        run.context = job_of(run.job, None if timeout is None else run.started + timeout, self._services)

    def _call(self, handler: Handler[...]) -> None:
        self._begin(handler)
        try:
            self.value = self._call_sync_handler(handler)
            outcome = self.run.returned(self.value)
        except BaseException as error:
            self._record_error(error)
            if isinstance(error, KeyboardInterrupt):  # the user wants to stop the tests
                raise
        else:
            self._record_outcome(outcome)

    def _call_sync_handler(self, handler: Handler[...]) -> Any:
        """Call a plain handler, and return what it returns."""
        self.run.leave_unless_replayable()
        arguments = handler.bind(
            self.run.job.payload, self.run.context, self._shared.hooks.start_values, self.run.job.headers
        )
        if self._cancel:
            self.run.stop("cancel")
        try:
            value = self.run.call(handler, arguments)
        finally:
            if self._shared.late_hooks.running is not None:
                self._shared.steps.finish(self._shared.late_hooks.stop())
        reject_generator(handler, value)
        return _single_result(
            self.run, self._shared.steps.await_for_thread(value) if inspect.isawaitable(value) else value
        )

    def _record_error(self, error: BaseException) -> Outcome:
        if self.run.context is not None and self.run.handler is not None and not self.run.handler.is_async:
            self._services.check_timeout()
        outcome = outcome_of_error(self.run, error)
        self._record_outcome(outcome, error)
        return outcome

    # ---- hooks

    def _needs_hooks(self, handler: Handler[...]) -> bool:
        needed = self.hooks_for(handler)
        # `life` has the start and stop hooks, and `around` the middleware.
        return bool(needed.life or needed.around or needed.errors)

    @asynccontextmanager
    async def _hooks_of(self, handler: Handler[...], call: SyncCaller) -> AsyncIterator[RunningHooks]:
        """Start and stop the hooks that concern *handler*; *call* calls the plain ones."""
        hooks = self._shared.hooks
        hooks.call = call
        try:
            await hooks.start(self.hooks_for(handler), one_run=True)
            await hooks.load_for_one_run(hooks.pending_lazy_hooks(handler.signature.provided.values()))
            yield hooks
        finally:
            await self._shared.late_hooks.stop()
            await hooks.stop(lambda: math.inf)

    async def _call_within_hooks(self, handler: Handler[...], in_thread: SyncCaller) -> None:
        self._shared.hooks.in_handler_thread = in_thread
        call = in_one_context(in_thread)
        async with self._hooks_of(handler, call) as hooks:
            self._begin(handler)
            await self._call_in_middleware(hooks, lambda: call(lambda: self._call_sync_handler(handler)))

    async def _call_in_middleware(self, hooks: RunningHooks, call: Callable[[], Awaitable[Any]]) -> None:
        """Call a handler inside of the middleware, and tell the error hooks of its failure."""
        job = self.run.context
        assert job is not None  # `_begin` has made it
        try:
            self.value = await hooks.call_with_middleware(job, call)
            outcome = self.run.returned(self.value)
        except BaseException as error:
            failure = failure_of(self.run, self._record_error(error), error)
            if failure is not None:
                await hooks.call_error_hooks(job, failure)
        else:
            self._record_outcome(outcome)

    async def _await(self, handler: Handler[...]) -> None:
        loop = asyncio.get_running_loop()
        run = self.run

        async def call() -> Any:
            run.leave_unless_replayable()
            arguments = handler.bind(run.job.payload, run.context, self._shared.hooks.start_values, run.job.headers)
            return _single_result(run, await run.call(handler, arguments))

        async def timed(hooks: RunningHooks) -> None:
            thread_calls.inline_run.set(run)
            self._begin(handler)
            if run.deadline < math.inf:
                run.call_at_deadline(loop, run.stop, "timeout")
            await self._call_in_middleware(hooks, call)

        if loop not in _tracked_loops and not self._shared.rehearsal:
            _tracked_loops.add(loop)
            loop.set_default_executor(thread_calls.TrackedThreads())
        with _one_thread() as self._shared.hooks.in_handler_thread:
            async with self._hooks_of(handler, call_on_loop) as hooks:
                await self._wait_for_task(loop.create_task(timed(hooks)))
                if run.outcome is not None and run.outcome.event not in (JobEvent.DONE, JobEvent.WAITING):
                    await thread_calls.wait(run, self._shared.kill_after_s(run))

    async def _wait_for_task(self, task: asyncio.Task[None]) -> None:
        """Wait for the *task* of an `async def` handler."""
        loop, run = asyncio.get_running_loop(), self.run
        run.task = task
        if self._cancel:
            loop.call_soon(run.stop, "cancel")  # after the task has begun
        try:
            await asyncio.wait({task})
        finally:
            task.cancel()  # when the caller is cancelled
            if run.timer is not None:
                run.timer.cancel()

    def _record_outcome(self, outcome: Outcome, error: BaseException | None = None) -> None:
        self.run.ended = time.monotonic()
        cast("InlineStore", self._shared.steps).run_ended()
        self.run.outcome = outcome
        self.exception = None if outcome is self.run.suspend_outcome else error


@contextmanager
def _one_thread() -> Iterator[SyncCaller]:
    """Yield a function that makes all its calls in one thread, which starts when it is first needed."""
    pool = ThreadPoolExecutor(1, "handler")
    try:
        yield partial(asyncio.get_running_loop().run_in_executor, pool)
    finally:
        pool.shutdown(wait=False)


def _single_result(run: Run, value: Any) -> Any:
    """What the handler has returned for the only job of its call. Raises CancelledError if it was interrupted."""
    run.handler_returned()
    if run.batch_runs is None:
        return value
    [result] = split_batch_result(value, 1)
    if isinstance(result, BaseException):
        raise result
    return result
