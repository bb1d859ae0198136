"""Notices the end of each handler call, and collects the runs until the executor finishes them as a group.

    a task returns, is cancelled before it starts, or runs out of memory --.
    a thread returns ------------------------------------------------------+--> ended --> the executor frees the slots

Always true: the end of every call is noticed once, even without memory. A stopped run keeps its slot and its job until
its subprocesses have exited. So does a run that did not succeed, until its calls of `asyncio.to_thread` have ended. If
they outlast `kill_after`, the run is *stuck*. Its worker is recycled once that harms no other job (lifecycle/main.py),
and the parent then stores the run's outcome.

Elsewhere: a task that returns adds itself to `ended`, which saves a call for each job (executor.py).
"""

import asyncio
import contextvars
import time
from collections.abc import Callable, Coroutine, Mapping

from supervisor.core.metrics import metrics
from supervisor.core.model import thread_calls
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.leftovers.subprocesses import RunSubprocesses
from supervisor.service.worker.running.invoke import Invoker
from supervisor.service.worker.state.run import Run, RunKey

_NO_MEMORY_RETRY_S = 0.05
_UNKNOWN_END = Outcome(
    JobEvent.FAILED, ("the handler finished, but there was no memory left to record its outcome"), None, "error"
)

log = get_logger("worker")


class CallEnds:
    """The calls of one executor that have ended, and the tasks that are watched for it.

    Args:
        finish: Finishes the runs in `ended`.
        kill_after_s: Returns the `kill_after` of a run.
        starved: Releases a run whose task cannot be watched for lack of memory.
    """

    def __init__(
        self,
        board: Scoreboard,
        invoker: Invoker,
        running: Mapping[RunKey, Run],
        *,
        finish: Callable[[], None],
        kill_after_s: Callable[[Run], float],
        starved: Callable[[Run, BaseException], None],
    ) -> None:
        self._board = board
        self._invoker = invoker
        self._running = running
        self._finish = finish
        self._kill_after_s = kill_after_s
        self._starved = starved
        self._loop = asyncio.get_running_loop()
        self._log_throttle = LogThrottle(5.0)
        self._cleanup_tasks: set[asyncio.Task[None]] = set()
        self.context = contextvars.copy_context()
        """The context of the callbacks. It belongs to no job."""
        self.on_task_aborted = self._task_aborted  # cache the bound method, which each watched task uses twice
        self.new_tasks: list[Run] = []
        """Runs whose tasks were just created, until `watch_new_tasks`."""
        self.ended: list[Run] = []
        """Runs whose calls have returned, until the executor finishes them."""
        self.stuck: set[RunKey] = set()
        """The runs that last only because of threads which do not end."""
        self.on_lingering: Callable[[Run], None] | None = None
        """Called with each unsuccessful run that begins to wait for its threads, and may so outlast the worker."""

    def watch_new_tasks(self) -> None:
        """Make sure that the end of each task that was just created is noticed.

        Several tasks are checked together right after their first steps, which finishes short jobs in the same turn.
        """
        runs = self.new_tasks
        try:
            self.new_tasks = []
            if len(runs) == 1:
                self._watch(runs[0])
            else:
                self._loop.call_soon(self._check_tasks, runs, context=self.context)
        except MemoryError as error:
            while runs:
                self._starved(runs.pop(), error)

    def _check_tasks(self, runs: list[Run]) -> None:
        """Finish the *runs* whose handlers have already returned, and watch the tasks of the others."""
        for run in runs:
            try:
                if run.task is None:
                    self.ended.append(run)
                else:
                    self._watch(run)
            except MemoryError:  # try again: otherwise the job would occupy its slot for ever
                self._loop.call_later(_NO_MEMORY_RETRY_S, self._check_tasks, [run], context=self.context)
        self._finish()

    def _watch(self, run: Run) -> None:
        assert run.task is not None
        run.task.add_done_callback(self.on_task_aborted, context=self.context)
        run.has_done_callback = True

    def _task_aborted(self, task: asyncio.Task[None]) -> None:
        """Finish a run whose task was cancelled before it started, or ran out of memory recording its outcome."""
        failed = not task.cancelled() and task.exception() is not None
        for run in [run for run in self._running.values() if run.task is task]:
            self.call_ended(run, failed)
        self._finish()

    def call_ended(self, run: Run, failed: bool) -> None:
        """Queue *run* for the executor, because its task or thread has returned or has *failed*."""
        was_called = failed or run.outcome is not None
        for member in run.batch_runs or (run,):
            if failed:  # there was no memory to record the outcome
                member.ended = time.monotonic()
                member.outcome = member.outcome or _UNKNOWN_END
                self.note_end(member, member.outcome)
            elif member.outcome is None:  # its task was cancelled before it started
                self._invoker.set_unstarted_outcome(member)
        if was_called or not self._invoker.hooks.error_hooks:
            self.ended.append(run)
        else:
            self._finish_after(run, self._invoker.report_unstarted_failures(run.batch_runs or (run,)))

    def note_end(self, run: Run, outcome: Outcome) -> None:
        """Write the outcome of *run* to the scoreboard. A MemoryError is only logged."""
        try:
            self._board.note_returned(run.entry, outcome.event, outcome.error, outcome.delay, outcome.sql_reason)
        except MemoryError as error:
            metrics().errors.labels("board").inc()
            self._log_throttle.emit(
                log.error,
                "job.end_not_noted",
                reason=repr(error),
                **run.log_fields(),
                did="storing the result anyway; if this process dies first, that may count as a crash of the job",
            )

    def waits_for_subprocesses(self, run: Run, programs: RunSubprocesses) -> bool:
        """Whether *run* was stopped, and so keeps its slot until its subprocesses exit. Otherwise they are detached."""
        if all(member.stop_reason is not None for member in run.batch_runs or (run,)):
            run.programs = None
            # So that they cannot overlap with the job's next run.
            self._finish_after(run, programs.terminate_and_wait(run))
            return True
        rules = run.task_rules
        programs.detach(every=rules is not None and rules.recycles_workers)
        return False

    def waits_for_threads(self, run: Run) -> bool:
        """Whether *run* keeps its slot, so that its job cannot run again beside its `asyncio.to_thread` calls."""
        if not any(map(_is_unfinished, run.batch_runs or (run,))) or not thread_calls.has_calls(run):
            return False
        self._finish_after(run, self._wait_for_threads(run))
        return True

    async def _wait_for_threads(self, run: Run) -> None:
        if self.on_lingering is not None:
            for member in filter(_is_unfinished, run.batch_runs or (run,)):
                self.on_lingering(member)
        if await thread_calls.wait(run, self._kill_after_s(run)):
            return
        metrics().errors.labels("stuck_thread").inc()
        log.error(
            "job.thread_stuck",
            **run.log_fields(),
            error=run.outcome and run.outcome.error,
            reason="the attempt has ended, but one of its calls in a thread was still running after kill_after",
            did="the job keeps its slot, and its retry waits, until the call ends or this worker can be recycled",
            remedy="give the blocking call its own timeout, because cancelling cannot stop it",
        )
        keys = {member.key for member in run.batch_runs or (run,)}
        self.stuck |= keys
        try:
            await thread_calls.wait(run)
        finally:
            self.stuck -= keys

    def _finish_after(self, run: Run, work: Coroutine[None, None, None]) -> None:
        """Let *run* keep its slot until *work* has ended."""

        def on_done(task: asyncio.Task[None]) -> None:
            self._cleanup_tasks.discard(task)
            self.ended.append(run)
            self._finish()
            if not task.cancelled():
                task.result()

        task = self._loop.create_task(work)
        self._cleanup_tasks.add(task)
        task.add_done_callback(on_done)


def _is_unfinished(run: Run) -> bool:
    """Whether *run* has failed, has snoozed or was stopped. If its own transaction has ended the job, nothing waits."""
    if run.finished or run.outcome is None or run.outcome.event == JobEvent.DONE:
        return False
    return run.outcome.event != JobEvent.WAITING or run.stop_reason is not None  # a stopped run may have restarted
