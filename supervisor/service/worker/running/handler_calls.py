"""Gives a run its slot and its timeout, and calls its handler: in a task if it is async, and otherwise in a thread.

Always true: a start is on the scoreboard before the handler is called. Each run has its own context variables, which
other runs and the worker cannot see.

Elsewhere: which job starts next (executor.py); the call itself (invoke.py); noticing its end (call_ends.py); killing a
worker whose handler ignores its timeout (service/parent/workers/watchdogs/timeout_watchdog.py).
"""

import asyncio
import contextvars
import math
import sys
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from supervisor.core.model.handler import Handler
from supervisor.core.model.progress_timeout import PROGRESS_HEADER, progress_timeout_of
from supervisor.core.patches.stacks import NumberedCopies
from supervisor.core.runtime.clock import to_ns
from supervisor.core.runtime.log import enabled, get_logger
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.frameworks import ORM_MODULE, frameworks
from supervisor.service.worker.frameworks.connections import HANG_UP_BEFORE_KILL_S, IDLE_S, release_connections
from supervisor.service.worker.hooks.running_hooks import HandlerThread, run_without_loop
from supervisor.service.worker.isolation.freezes import FreezeWatch
from supervisor.service.worker.leftovers import context
from supervisor.service.worker.leftovers.directory import WorkingDirectoryRestorer
from supervisor.service.worker.pacing.meter import this_thread
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.running.batch_call import call_batch
from supervisor.service.worker.running.call_ends import CallEnds
from supervisor.service.worker.running.invoke import Invoker
from supervisor.service.worker.running.main_thread import MainThread
from supervisor.service.worker.running.threads import Threads
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import WorkerJobs

log = get_logger("worker")


class JobWithdrawn(Exception):
    """The parent has withdrawn the job, and another worker may have it."""


def _run_plain(call: Callable[[Run, Handler[...]], Coroutine[Any, Any, None]], run: Run, handler: Handler[...]) -> None:
    run.thread_cpu_s, run.thread = time.thread_time(), this_thread.id
    run_without_loop(call(run, handler))


class HandlerCalls:
    """The handler calls of one executor. `Executor` and `CallEnds` describe the arguments."""

    def __init__(
        self,
        jobs: WorkerJobs,
        board: Scoreboard,
        counts: RunMetrics,
        shared: SharedServices,
        *,
        kill_after_s: float,
        main_thread: MainThread | None,
        finish: Callable[[], None],
        starved: Callable[[Run, BaseException], None],
    ) -> None:
        self._jobs = jobs
        self._board = board
        self._counts = counts
        self._kill_after_s = kill_after_s
        self._finish = finish
        self.freezes: FreezeWatch | None = None
        """Knows whether another job may have made a run miss its deadline."""
        self._hooks = shared.hooks
        self.timeouts = shared.time_limits
        self._loop = asyncio.get_running_loop()
        self._logs_starts = enabled("debug")
        self.directory = WorkingDirectoryRestorer()
        self.invoker = Invoker(board, shared)
        self.ends = CallEnds(
            board, self.invoker, jobs.running, finish=finish, kill_after_s=self.timeouts.kill_after_s, starved=starved
        )
        self.threads = Threads(self._loop, release_connections, IDLE_S)
        self._main_thread = main_thread or self.threads
        self.threads.after_ends = self._main_thread.after_ends = finish
        # A call number identifies a handler's call in stack traces (core/patches/stacks.py).
        self._free_call_numbers = list(reversed(range(board.entries)))
        self._async_copy = NumberedCopies(HandlerCalls._run_async)
        self._sync_copy = NumberedCopies(_run_plain)
        self.adopt_context()

    def adopt_context(self) -> None:
        """Make the caller's context variables and working directory the initial state of all later jobs."""
        self.directory.save_current()
        self.ends.context = contextvars.copy_context()
        self._context_of_job = context.job_context_factory()

    def begin(self, run: Run, handler: Handler[...], timeout: float | None, first: Run) -> None:
        """Record the start of *run* and arm its timeout. *first* is the first run of its batch, or *run* itself."""
        run.handler = handler
        has_deadline = timeout is not None or handler.progress_timeout is not None or PROGRESS_HEADER in run.job.headers
        if has_deadline:
            run.set_deadline(timeout, progress_timeout_of(run.job.headers, handler))
            has_deadline = run.deadline != math.inf
        if handler.signature.job_parameter is not None or self._hooks.middleware or handler.batch is not None:
            run.context = self.invoker.create_job(run, None if timeout is None else run.started + timeout)
        self._jobs.running[run.key] = run
        self._jobs.calls += run is first
        run.call_number = self._free_call_numbers.pop()
        kill_after = self._kill_after_s if handler.own_kill_after is None else handler.own_kill_after
        if (handler.task_rules is not None or not handler.max_crashes) and run.protected:  # the first test saves a call
            self._board.protect(run.entry, at_most_once=run.at_most_once, unrepeatable=run.unrepeatable)
        if handler.max_memory_mb is not None and run.job.max_attempts == 1:
            self._board.note_single_attempt(run.entry)
        if not self._board.start(run.entry, to_ns(run.deadline + kill_after) if has_deadline else 0, first.call_number):
            raise JobWithdrawn
        if self._logs_starts:
            log.debug("job.started", **run.log_fields())
        if has_deadline:
            run.call_at_deadline(self._loop, self._time_out, run, kill_after)
            if self.freezes is not None and not self.freezes.is_sampling:
                self.freezes.begin_sampling()
        self._counts.started(run)

    def _time_out(self, run: Run, kill_after: float) -> None:
        """Ask *run* to stop, and close its database connection later if it is still running.

        This unblocks a handler that is waiting for the database before the parent has to kill the process.
        """
        if self.freezes is not None and self.freezes.may_have_delayed(run):
            run.stop("frozen")
        else:
            run.stop("timeout")
        run.timer = self._loop.call_later(kill_after - min(HANG_UP_BEFORE_KILL_S, kill_after / 2), run.close_connection)

    def call(self, run: Run, handler: Handler[...]) -> None:
        """Schedule the handler. Nothing may fail after that, or the job would be recorded as finished while it runs."""
        if handler.is_async:
            coroutine = self._async_copy[run.call_number](self, run, handler)
            run.task = self._loop.create_task(coroutine, context=self._context_of_job())
            self.ends.new_tasks.append(run)
        else:
            run_in_context = self._context_of_job().run
            call = self.invoker.call if run.batch_runs is None else self._call_batch_sync
            threads = self._main_thread if run.key == self._jobs.in_main_thread else self.threads
            threads.submit(
                partial(self.ends.call_ended, run), run_in_context, self._sync_copy[run.call_number], call, run, handler
            )

    async def _run_async(self, run: Run, handler: Handler[...]) -> None:
        if run.batch_runs is None:
            await self.invoker.call(run, handler)
        else:
            await call_batch(self.invoker, run.batch_runs, handler)
            if ORM_MODULE in sys.modules:
                await frameworks.after_async()
        if self.directory.dependent_runs:  # restore it before the next task of this turn runs
            self.directory.runs_ended(
                [run], [running for running in self._jobs.running.values() if running.outcome is None]
            )
        task, ends = run.task, self.ends
        if run.has_done_callback and task is not None:
            is_only_run = len(self._jobs.running) == 1
            if not is_only_run and not ends.ended:  # others may end in this turn of the loop too
                self._loop.call_soon(self._finish, context=ends.context)
            ends.ended.append(run)
            task.remove_done_callback(ends.on_task_aborted)  # saves the loop one callback per job
            if is_only_run:
                ends.context.copy().run(self._finish)  # in a clean context, since it starts the next job
        run.task = None  # if the task is not watched yet, this tells `CallEnds` that the call has returned

    async def _call_batch_sync(self, run: Run, handler: Handler[...]) -> None:
        await call_batch(
            self.invoker, run.batch_runs or [run], handler, HandlerThread(self._loop, run.set_awaited_task)
        )
        if ORM_MODULE in sys.modules:
            frameworks.after_sync(run)

    def leave_slot(self, run: Run) -> None:
        """Undo `begin`, as far as it got."""
        if run.timer is not None:
            run.timer.cancel()
            run.timer = None
            if run.progress_extension is not None:
                self.timeouts.end_progress_extension(run)
        if self._jobs.running.pop(run.key, None) is not None:
            self._free_call_numbers.append(run.call_number)
            self._jobs.calls -= run.batch_runs is None or run.batch_runs[0] is run
            if run.key == self._jobs.in_main_thread:
                self._jobs.in_main_thread = None
