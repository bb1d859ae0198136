"""`Run`, the state of one claimed job in a worker.

    claimed -> (backlog) -> started -> returned -> settled
                   |            |
                   +-> released +-> asked to stop: timeout, drain, recycle, cancel, lease

Always true:

* A run is identified by its job and its token. After a run has lost its lease, the same worker may start the job again
  while the first run is still in progress.
* A run is asked to stop at most once, and the first reason wins.
* A run that has lost its lease writes nothing more.
* A run that finished its job in the handler's own transaction is not acknowledged again. If its result was not known
  by then, the result is *owed* until the handler returns, and nobody reads it in the meantime.

Elsewhere: how a run ends (core/model/run_policy.py); starting and stopping (executor.py); storing outcomes
(result_writer.py); the methods of `Job` (job_services.py).
"""

import asyncio
import json
import math
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.core.db.connections.service_connection import shut_down_socket
from supervisor.core.db.schema.constants import GATHERED_BY_KEY_HEADER
from supervisor.core.features.stacks.collect import last_stack
from supervisor.core.model.claims import Ack, ClaimedJob
from supervisor.core.model.handler import Handler, Job
from supervisor.core.model.hooks import hooks
from supervisor.core.model.inherited import batch_key, root_job_id
from supervisor.core.model.outcome import COMMITTED, Outcome
from supervisor.core.model.progress_timeout import PROGRESS_HEADER, progress_timeout_of
from supervisor.core.model.return_values import (
    MAX_RESULT_BYTES,
    NUL_ESCAPE,
    ResultEncoder,
    promises_value,
    returns_nothing,
    without_nul,
)
from supervisor.core.model.run_policy import Ending, RunVerdict, StopReason, decide
from supervisor.core.model.steps import (
    CHILD_RESULT_RETENTION_S,
    EXACT_RESULT_SEPARATOR,
    PARENT_HEADER,
    ROOT_HEADER,
    Waiting,
)
from supervisor.core.model.task_rules import TaskRules
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.encryption import seal
from supervisor.core.runtime.log import get_logger
from supervisor.errors import InvalidHandler, InvalidResult
from supervisor.service.worker.frameworks import ORM_MODULE, frameworks
from supervisor.service.worker.leftovers.subprocesses import RunSubprocesses, hit_by_sigterm

if TYPE_CHECKING:
    from supervisor.core.client.unawaited import AsyncCall
    from supervisor.core.features.needs.call_sites import StepCalls
    from supervisor.workflows.root import Root

type RunKey = tuple[int, int]
"""A job's id and the fencing token of one claim of it."""

_MAX_TIMER_S = 366 * 86400.0
_PAUSED_CHECK_S: Final = 0.05
_SUCCESS: Final = Outcome.done()

log = get_logger("worker")


class ProgressExtension(NamedTuple):
    """A progress report moves the deadline to *seconds* from now, but not past *max_deadline* (the timeout, monotonic).

    While *paused*, the deadline is provisional and may move earlier again (timeouts.py).
    """

    seconds: float
    max_deadline: float
    paused: bool = False


class Run:
    """A claimed job, from the claim's reply until its outcome is stored."""

    __slots__ = (
        "_batch_key",
        "are_transactions_checked",
        "async_calls",
        "awaited_task",
        "awaits_journal",
        "batch_runs",
        "call_number",
        "cancelled_task",
        "conn",
        "context",
        "deadline",
        "diverged",
        "ended",
        "ending",
        "entry",
        "exact_result",
        "finished",
        "finishing",
        "finishing_conn",
        "handled_failed_step",
        "handler",
        "has_committed_block",
        "has_done_callback",
        "has_returned",
        "has_seen_stop",
        "has_seen_stop_outside_steps",
        "has_step_timed_out",
        "interpreter_time_s",
        "is_admitted_by_pacing",
        "is_result_in_doubt",
        "is_timeout_paused",
        "is_value_discarded",
        "job",
        "key",
        "lost",
        "must_store_result",
        "outcome",
        "programs",
        "progress_extension",
        "rate_cost",
        "reached_at",
        "result",
        "result_note",
        "root",
        "stack",
        "start_record_wait_s",
        "start_recorded",
        "started",
        "step_calls",
        "stop_reason",
        "suspend_outcome",
        "task",
        "thread",
        "thread_cpu_s",
        "timeout_extension_s",
        "timer",
    )

    def __init__(self, job: ClaimedJob, entry: int) -> None:
        self.job = job
        self.key: RunKey = job.id, job.token
        self.entry = entry
        """The index of its entry on the scoreboard."""
        self.call_number = -1
        """Identifies the handler's call in stack traces (core/patches/stacks.py)."""
        self.handler: Handler[...] | None = None
        self.context: Job | None = None
        self.task: asyncio.Task[None] | None = None
        """The task of an `async def` handler, while it runs."""
        self.has_done_callback = False
        """Whether the executor has added its done callback to `task`."""
        self.awaited_task: asyncio.Task[Any] | None = None
        """The task on the event loop that a synchronous handler's thread is waiting for."""
        self.timer: asyncio.TimerHandle | None = None
        self.batch_runs: list[Run] | None = None
        """All runs in the same batch, including this one. None unless the handler is a batch handler."""
        self._batch_key: str | None = None
        self.conn: Any = None
        """The connection of the handler's open transaction."""
        self.finishing_conn: Any = None
        """The connection of the open transaction that will finish the job. Also set in tests."""
        self.programs: RunSubprocesses | None = None
        """The subprocesses that the handler has started. In a batch, the first run holds them all."""
        self.deadline = math.inf
        """When its timeout or its progress_timeout passes, whichever is first (monotonic)."""
        self.progress_extension: ProgressExtension | None = None
        """How progress reports extend the deadline, or None if they do not."""
        self.timeout_extension_s = 0.0
        """How far waits for connections have extended its timeout."""
        self.is_timeout_paused = False
        """Whether it is waiting for a connection. Its deadline is then provisional, and may move earlier again."""
        self.started = 0.0
        self.ended = 0.0
        self.thread = 0
        """The native id of a synchronous handler's thread, once it runs there (pacing/meter.py)."""
        self.thread_cpu_s = 0.0
        """The last reading of that thread's processor time."""
        self.is_admitted_by_pacing = False
        """Whether pacing allowed its start when it was claimed."""
        self.awaits_journal = False
        """Whether it waits for its steps to be read or recorded, before the function of any step has run."""
        self.start_recorded = False
        """Whether the database knows that it may have started (running/start_recorder.py)."""
        self.start_record_wait_s = 0.0
        """For how long its slot has waited for that record."""
        self.interpreter_time_s = 0.0
        """For how long it has used the interpreter, as far as that was measured."""
        self.outcome: Outcome | None = None
        self.result: str | None = None
        """The result that the handler returned or set, as JSON. It is stored when the job finishes."""
        self.exact_result: str | None = None
        self.result_note: str | None = None
        """The same for the workflow that gathers the job, if `result` may lose something."""
        self.rate_cost: int | None = None
        """How much of its key's rate limit it has used, if its handler has reported that."""
        self.suspend_outcome: Outcome | None = None
        """Set when the job starts waiting in a step. This outcome overrides whatever the handler does."""
        self.root: Root | None = None
        """The root of the workflow's branches, which calls the handler. None if the handler cannot use steps."""
        self.handled_failed_step: str | None = None
        """The failed step whose error the handler acted on and then raised. A retry would end the same way."""
        self.diverged = False
        """Whether it has failed because its replay does not match the recorded steps."""
        self.step_calls: StepCalls | None = None
        """Which steps were executed rather than replayed. None until the handler requests a step.

        The code that runs steps creates it at the first step, and sets `replayed` if the job has recorded steps. It
        records each call of a step's function, of its `find`, and of a transaction block.
        """
        self.stop_reason: StopReason | None = None
        self.cancelled_task: asyncio.Task[Any] | None = None
        """The task that was cancelled to stop it. In a batch, the first run holds it."""
        self.are_transactions_checked = False
        """Whether a Django task has already looked for a transaction that it left open."""
        self.has_returned = False
        """Whether the handler has returned. A request to stop no longer concerns it, even if middleware sees that."""
        self.ending = Ending.RAISED
        """How the handler has ended, if the run did not succeed."""
        self.reached_at = math.inf
        """When the handler first read this job's `cancelled` (monotonic). 0 if it has finished this job on its own."""
        self.async_calls: list[AsyncCall] | None = None
        """The handler's calls of `enqueue` and the like that it may not have awaited."""
        self.has_seen_stop = False
        """Whether the application's code has read the request to stop from its `Job`."""
        self.has_seen_stop_outside_steps = False
        """Whether such a read belongs to no known step. It may come from a thread of any running step."""
        self.has_step_timed_out = False
        """Whether one of its steps has outlasted its own timeout."""
        self.stack = ""
        """The handler's stack at the moment when a timeout or a cancellation stopped it."""
        self.lost = False
        """Whether its lease was lost; then its result is dropped."""
        self.finished = False
        """Whether its handler's own transaction has acknowledged it."""
        self.finishing = False
        """Whether the handler's own transaction is about to acknowledge it."""
        self.is_result_in_doubt = False
        """Whether its result is in doubt, because the reply to the statement that stored it was lost."""
        self.has_committed_block = False
        """Whether a transaction of the handler has committed, even a read. `set_result` then wins over a return."""
        self.must_store_result = False
        """Whether its own transaction finishes the job before the result is known, which must be stored afterwards."""
        self.is_value_discarded = False
        """Whether the handler returns a value although it stores no results. Waiting for that value is an error.

        False if the handler's own transaction has already recorded that.
        """

    def batch_key(self, handler: Handler[...]) -> str:
        """A key derived from the headers. Runs can share a batch of *handler* only if their keys are equal."""
        if self._batch_key is None:
            self._batch_key = batch_key(self.job.headers, handler.batch_by, has_hook=bool(hooks().enqueues))
            if PROGRESS_HEADER in self.job.headers:
                self._batch_key += f" {progress_timeout_of(self.job.headers, None)}"
        return self._batch_key

    def fits_batch_of(self, first: Run, handler: Handler[...]) -> bool:
        """Whether it may join the batch that *first* begins."""
        is_compatible = self.job.kind == first.job.kind and self.job.timeout_s == first.job.timeout_s
        return is_compatible and self.batch_key(handler) == first.batch_key(handler)

    def log_fields(self) -> dict[str, Any]:
        """The fields of every log line about this run, and of every line that its handler writes."""
        job = self.job
        fields = {"job_id": job.id, "kind": job.kind, "queue": job.queue, "attempt": job.attempt}
        if (PARENT_HEADER in job.headers or ROOT_HEADER in job.headers) and (root_id := self.root_job_id) is not None:
            fields["root_job_id"] = root_id
        return fields

    @property
    def root_job_id(self) -> int | None:
        """The id of the job at the top of its tree. None unless it is a child job, or a failure handler in a tree."""
        headers = self.job.headers
        return root_job_id(json.loads(headers)) if PARENT_HEADER in headers or ROOT_HEADER in headers else None

    @property
    def is_workflow(self) -> bool:
        """Whether its job has steps or is a `@workflow`. A handler that only calls `job.uuid()` is none."""
        calls = self.step_calls
        has_steps = calls is not None and (calls.replayed or calls.any_ended)
        return has_steps or (self.handler is not None and self.handler.is_workflow)

    @property
    def task_rules(self) -> TaskRules | None:
        """The handler's `TaskRules`, if the run has started and is a task of another framework."""
        return None if self.handler is None else self.handler.task_rules

    @property
    def protected(self) -> bool:
        """Whether its worker must not be recycled, or killed because of another job, while it runs.

        That is true of a Celery task, and of a job that is better lost than repeated.
        """
        return self.task_rules is not None or self.unrepeatable

    @property
    def unrepeatable(self) -> bool:
        """Whether an interruption would make its job dead. A shutdown waits for it beyond the drain deadline."""
        handler = self.handler
        return self.at_most_once or (handler is not None and handler.max_crashes == 0 and self.job.max_attempts == 1)

    @property
    def at_most_once(self) -> bool:
        """Whether it is a Celery task without `acks_late` that has started. It even continues without its lease."""
        return (rules := self.task_rules) is not None and rules.at_most_once and bool(self.started)

    def keep_level(self, usual: int) -> int:
        """What the history keeps of the job: 0 nothing, 1 its row, 2 everything, 3 all but its step results."""
        if self.handler is None or not usual:
            return usual
        if self.handler.keep_payload is not None:
            return 1 + self.handler.keep_payload
        return 3 if usual == 1 and self.handler.keeps_arguments else usual

    def ack(self) -> Ack:
        """The acknowledgement of this run, for the database."""
        job = self.job
        tid = job.tid if self.step_calls is None else ""  # the first step updates the row, which changes its tid
        # Three times as fast as the named tuple's constructor.
        return tuple.__new__(Ack, (job.id, job.token, (self.ended or time.monotonic()) - self.started, tid))

    @property
    def returns(self) -> ResultEncoder | None:
        """How to encode and keep the result, or None if it is not kept. A gathered job's result is always kept.

        Raises InvalidResult if this is a child job and its handler's return type cannot be encoded as JSON.
        """
        handler = self.handler
        if handler is None:
            return None
        if handler.returns is not None or not self._is_gathered:
            return handler.returns
        try:
            return _gathered_returns(handler)
        except InvalidHandler as error:
            if self._is_result_optional:
                return None
            raise InvalidResult(self.job.kind, f"it is a child job, but {error.__cause__}") from error

    @property
    def _is_gathered(self) -> bool:
        headers = self.job.headers
        return PARENT_HEADER in headers or GATHERED_BY_KEY_HEADER in headers

    @property
    def _is_result_optional(self) -> bool:
        """Whether the result is kept only for a gather of some other job. An invalid result is then no failure."""
        return self.handler is not None and self.handler.returns is None and PARENT_HEADER not in self.job.headers

    def set_result(self, value: object) -> None:
        """Set *value* as the result of the job. Raises InvalidResult."""
        returns = self.returns
        if returns is None:
            raise InvalidResult(self.job.kind, "its handler does not store results: set result_for on the handler")
        if not self._is_gathered:
            self.result, self.result_note = returns.encode_with_note(value)
            return
        self.result, self.exact_result, self.result_note = returns.encode_for_workflow(value)

    def returned(self, value: object) -> Outcome:
        """Return the outcome for a handler that returned *value*, and keep the value if results are stored.

        Raises InvalidResult, or CancelledError from `handler_returned`.
        """
        if self.suspend_outcome is not None:
            return self.suspend_outcome
        if self.stop_reason is not None:
            self.handler_returned()
        handler = self.handler
        if (handler is not None and handler.returns is None and self.job.headers == "{}") or self.returns is None:
            # The first condition is a fast path. Only the worker knows `keep_payload`, hence `done_with_result()`.
            self.is_value_discarded = value is not None and not (self.finished and handler and _promises_value(handler))
            if handler is not None and (handler.keep_payload is not None or handler.keeps_arguments):
                return Outcome.done_with_result()
            return Outcome.done_with_discarded_value() if self.is_value_discarded else _SUCCESS
        if self.finished and not self.must_store_result:
            return Outcome.done()
        if self.result is None or (value is not None and not self.has_committed_block):
            try:
                self.set_result(value)
            except InvalidResult as error:
                if not self._is_result_optional:
                    raise
                log.warning(
                    "result.not_kept",
                    **self.log_fields(),
                    reason=error.reason,
                    did="the parent job's gather will fail",
                )
                return Outcome.done()
        return Outcome.done_with_result()

    def handler_returned(self) -> None:
        """Note that the handler has just returned. Raise CancelledError if it may have left its work incomplete."""
        if self.has_returned:
            return
        self.has_returned = True
        if self.stop_reason is not None and self.verdict(Ending.RETURNED) is not RunVerdict.SUCCEEDED:
            raise asyncio.CancelledError(f"job {self.job.id} must stop, and its handler returned after it was told so")

    def verdict(self, ending: Ending) -> RunVerdict:
        """What becomes of the job if its handler ends in this way now."""
        return decide(self.stop_reason, ending, was_told=self.was_told, has_committed=self.finished)

    @property
    def was_told(self) -> bool:
        """Whether the handler was told to stop, as run_policy.py defines it."""
        if self.stop_reason is None:
            return False
        if self._has_lost_subprocesses:
            return True
        if self.batch_runs is None:
            return self.has_seen_stop or (self.cancelled_task is not None and self.cancelled_task.cancelling() > 0)
        # The handler may have skipped this job before its task was cancelled, or have finished it by then.
        task = self.batch_runs[0].cancelled_task
        return self.has_seen_stop or (task is not None and task.cancelling() > 0 and self.reached_at != 0)

    @property
    def _has_lost_subprocesses(self) -> bool:
        programs = (self if self.batch_runs is None else self.batch_runs[0]).programs
        return programs is not None and bool(programs.terminated_pids) and not self.finished

    def raise_if_subprocesses_killed(self) -> None:
        """Raise CancelledError if the run's subprocesses were terminated, because its work may be incomplete."""
        if self.stop_reason is not None and self._has_lost_subprocesses:
            raise asyncio.CancelledError(f"job {self.job.id} must stop, and its subprocesses were terminated")

    def stop_if_hit_by_sigterm(self, error: BaseException | None) -> bool:
        """Whether a SIGTERM to all processes may have caused *error*. If so, mark the run as stopped by a drain."""
        if self.finished or not hit_by_sigterm(self, error):
            return False
        self.stop_reason = self.stop_reason or "drain"
        return True

    def result_and_retention(self) -> tuple[str | None, float | None]:
        """The result to store, as JSON, and its retention in seconds. (None, None) if there is nothing to store.

        A value that the handler does not store is kept for no time: (None, 0). If the handler's own transaction
        finishes the job, that is known only if the return annotation rules out None. Otherwise see `has_late_value`.

        If that transaction finishes the job before a result to store is known, this returns "" and sets
        `must_store_result`. A later call returns the result, or "" again if there will be none.
        """
        returns, handler = self.returns, self.handler
        if returns is None or handler is None:
            is_discarded = _promises_value(handler) if self.finishing and handler else self.is_value_discarded
            return None, 0.0 if is_discarded else None
        kept_s = returns.retention_s
        if PARENT_HEADER in self.job.headers:
            kept_s = max(kept_s, CHILD_RESULT_RETENTION_S)
        if self.result is None and not _returns_nothing(handler):
            if self.finishing:
                self.must_store_result = True
            if self._is_gathered:
                return ("", kept_s) if self.must_store_result else (None, None)
            if self.finishing:
                return "", kept_s
        text, exact = seal(self.result or "null"), self.exact_result and seal(self.exact_result)
        if NUL_ESCAPE in text:
            text, exact = without_nul(text), exact or text
        if self.result is not None and self.result_note is not None:
            exact = (exact or "") + EXACT_RESULT_SEPARATOR + seal(self.result_note)
        return text if exact is None else text + EXACT_RESULT_SEPARATOR + exact, kept_s

    @property
    def revoked_success(self) -> Outcome | None:
        """The outcome that makes the job dead although the handler's transaction has finished it, or None."""
        outcome = self.outcome
        if not self.finished or outcome is None or outcome.event == JobEvent.DONE:
            return None
        if self.verdict(self.ending) is not RunVerdict.DEAD_AFTER_COMMIT:
            return None
        if outcome.reason == "step":
            return replace(outcome, reason=COMMITTED)
        return Outcome.unfinished_after_commit(outcome.error)

    @property
    def has_unstored_result(self) -> bool:
        """Whether the job is done, but its result has yet to be stored."""
        return self.finished and self.must_store_result

    @property
    def has_late_value(self) -> bool:
        """Whether the job is done, but the history has yet to record that the handler's value was discarded."""
        return self.finished and self.is_value_discarded

    def set_deadline(self, timeout: float | None, progress_timeout: float | None) -> None:
        """Set the deadline, counted from the start of the run."""
        self.deadline = math.inf if timeout is None else self.started + timeout
        if progress_timeout is not None:
            self.progress_extension = ProgressExtension(progress_timeout, self.deadline)
            self.deadline = min(self.deadline, self.started + progress_timeout)

    def call_at_deadline(self, loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object) -> None:
        """Set the timer to call *callback* at the deadline, following the deadline if progress moves it."""
        wake_at = self.deadline
        if self.is_timeout_paused or (self.progress_extension is not None and self.progress_extension.paused):
            wake_at = min(wake_at, time.monotonic() + _PAUSED_CHECK_S)

        def on_timer() -> None:
            if self.deadline > wake_at:
                self.call_at_deadline(loop, callback, *args)
            else:
                callback(*args)

        self.timer = loop.call_later(min(max(0.0, wake_at - time.monotonic()), _MAX_TIMER_S), on_timer)

    def stop(self, reason: StopReason) -> bool:
        """Ask the handler to stop. Return False if it has already finished or already been asked.

        An async handler is cancelled, and a synchronous handler sees `job.cancelled`. A batch is cancelled only when
        all its jobs must stop. The handler's subprocesses are terminated.
        """
        if self.outcome is not None:
            return False
        is_first = self.stop_reason is None
        if is_first:
            if reason in ("timeout", "cancel"):
                self.stack = last_stack(self)  # capture it before the handler can react
            self.stop_reason = reason
        if (rules := self.task_rules) is not None:
            rules.interrupt(*self.key, reason)  # an earlier request may not have interrupted it
        if not is_first:
            return False
        first_run = self if self.batch_runs is None else self.batch_runs[0]
        if not self.all_stopped:
            return True
        first_run.cancel_task()
        if first_run.programs is not None:
            first_run.programs.terminate(self)
        return True

    def cancel_task(self) -> None:
        """Cancel the task of an async handler, or the one that a synchronous handler's thread is waiting for."""
        if (task := self.task or self.awaited_task) is not None and task.cancel():
            self.cancelled_task = task

    @property
    def all_stopped(self) -> bool:
        """Whether all jobs in the batch must stop."""
        if self.batch_runs is None:
            return self.stop_reason is not None
        return all(member.stop_reason is not None or member.outcome is not None for member in self.batch_runs)

    def set_awaited_task(self, task: asyncio.Task[Any] | None) -> None:
        """Record the task that a synchronous handler's thread is waiting for. Called on the event loop."""
        self.awaited_task = task

    def leave_unless_replayable(self) -> None:
        """Raise Waiting, and leave the job in the queue, if its handler would ignore its recorded steps."""
        origin, handler = self.job.first_origin, self.handler
        if origin is not None and handler is not None and not handler._can_continue(origin):
            reason = "the job has recorded steps, and its handler has none"
            log.warning("job.has_steps", reason=reason, did="leaves it to a worker that has the workflow")
            self.suspend_outcome = Outcome(JobEvent.SNOOZED, f"{reason}. It waits for the workflow's code", 30.0)
            raise Waiting

    def call(self, handler: Handler[...], arguments: dict[str, Any]) -> Any:
        """Call *handler* and return its value, which is an awaitable for an async handler."""
        if self.root is None or self.batch_runs is not None:
            return handler.fn(**arguments)
        if handler.is_async:
            return self.root.awaited(handler.fn(**arguments))
        return self.root.call_handler(partial(handler.fn, **arguments))

    def close_connection(self) -> None:
        """Close its connections: the handler gets an error, and its transactions are rolled back."""
        if (conn := self.conn) is not None:
            shut_down_socket(conn)
        if ORM_MODULE in sys.modules:
            frameworks.at_timeout(self)

    def use_connection(self, conn: Any) -> None:
        """Note the connection of its handler's transaction; None when the transaction is over."""
        self.conn = conn


@lru_cache(1024)
def _returns_nothing(handler: Handler[...]) -> bool:
    return returns_nothing(handler.written, per_batch_item=handler.batch is not None)


@lru_cache(1024)
def _promises_value(handler: Handler[...]) -> bool:
    return promises_value(handler.written, per_batch_item=handler.batch is not None)


@lru_cache(1024)
def _gathered_returns(handler: Handler[...]) -> ResultEncoder:
    """How to store the result of a gathered job whose handler has no `result_for`."""
    return ResultEncoder(
        handler.kind,
        handler.fn,
        retention_s=CHILD_RESULT_RETENTION_S,
        max_bytes=MAX_RESULT_BYTES,
        per_batch_item=handler.batch is not None,
    )
