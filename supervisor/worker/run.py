"""One claimed job in a worker, and the services that its handler can use.

    claimed -> (backlog) -> started -> returned -> settled
                   |            |
                   +-> released +-> asked to stop: timeout, drain, recycle, cancel, lease

Always true:

* A run is identified by its job and its token, never by its job alone. If the lease of a run was lost, the same worker
  may run the job again while the first run has not ended yet.
* A run is asked to stop at most once, and the first reason counts.
* A run whose lease was lost writes nothing more.
* A run that its handler's own transaction has ended is not acknowledged again. If its job is gathered, what the
  handler returns afterwards is stored by itself.

Elsewhere: starting and stopping (executor.py); the writes (result_writer.py); what a handler can do with its Job
(job_services.py).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from supervisor.db.connections.service_connection import hang_up
from supervisor.db.schema.constants import WANTED_HEADER
from supervisor.errors import InvalidHandler, InvalidResult
from supervisor.model.claims import Ack, ClaimedJob
from supervisor.model.handler import Handler, Job
from supervisor.model.hooks import hooks
from supervisor.model.inherited import batch_key
from supervisor.model.outcome import Outcome
from supervisor.model.progress_timeout import PROGRESS_HEADER, progress_timeout_of
from supervisor.model.return_values import MOST_BYTES, Returns, returns_nothing
from supervisor.model.steps import GATHERED_FOR_S, PARENT_HEADER
from supervisor.model.task_rules import TaskRules
from supervisor.runtime.encryption import seal
from supervisor.runtime.log import get_logger
from supervisor.worker.features import last_stack
from supervisor.worker.leftovers.subprocesses import Programs, hit_by_sigterm

if TYPE_CHECKING:
    from supervisor.durable.root import Root
    from supervisor.worker.features import StepCalls

RunKey: TypeAlias = tuple[int, int]
"""A job's id and the fencing token of one claim of it."""

_FOR_EVER_S = 366 * 86400.0
_PAUSED_CHECK_S: Final = 0.05
_SUCCESS: Final = Outcome.done()

log = get_logger("worker")


class Renewal(NamedTuple):
    """Progress gives a run so many *seconds* more, but not beyond *latest*, the end of its timeout (monotonic).

    While it is *paused*, its deadline may come nearer again (timeouts.py).
    """

    seconds: float
    latest: float
    paused: bool = False


class Run:
    """A claimed job, from the answer to the claim until its result is stored."""

    __slots__ = (
        "_batch_key",
        "calls",
        "conn",
        "context",
        "deadline",
        "ended",
        "ended_in_step",
        "ends_on",
        "entry",
        "finished",
        "finishing",
        "handled",
        "handler",
        "inner",
        "job",
        "key",
        "leaves",
        "lost",
        "mark",
        "outcome",
        "owes",
        "programs",
        "renewal",
        "result",
        "root",
        "spent",
        "stack",
        "started",
        "stop_reason",
        "task",
        "timer",
        "together",
        "too_late",
        "unsure",
    )

    def __init__(self, job: ClaimedJob, entry: int) -> None:
        self.job = job
        self.key: RunKey = job.id, job.token
        self.entry = entry
        """The index of its entry on the scoreboard."""
        self.mark = -1
        """Names its call in a stack while it runs (patches/stacks.py)."""
        self.handler: Handler[...] | None = None
        self.context: Job | None = None
        self.task: asyncio.Task[None] | None = None
        """The task of an `async def` handler, while it runs."""
        self.inner: asyncio.Task[Any] | None = None
        """The task of an awaitable that a plain handler has returned, while it runs."""
        self.timer: asyncio.TimerHandle | None = None
        self.together: list[Run] | None = None
        """All runs of the same call, this one included; None if the handler is called for one job at a time."""
        self._batch_key: str | None = None
        self.conn: Any = None
        """The connection of its handler's transaction, while that is open."""
        self.ends_on: Any = None
        """The connection of the transaction that is to end its job, while that is open. Also known in tests."""
        self.programs: Programs | None = None
        """The programs that its handler has started. The first run of a call has those of the whole call."""
        self.deadline = math.inf
        """When its timeout or its progress_timeout passes, whichever is first (monotonic)."""
        self.renewal: Renewal | None = None
        """How progress moves its deadline; None if it does not, or no longer."""
        self.started = 0.0
        self.ended = 0.0
        self.outcome: Outcome | None = None
        self.result: str | None = None
        """The result that its handler returned or set, as JSON; it is stored with the end of the job."""
        self.spent: int | None = None
        """How much of its key's rate limit it has used, if its handler has reported that."""
        self.leaves: Outcome | None = None
        """How the run ends, whatever its handler does, because the job has begun to wait in a step."""
        self.root: Root | None = None
        """Calls its handler as the root of its branches; None if the handler cannot ask for steps."""
        self.handled: str | None = None
        """The step whose error the handler has raised after it had acted on it. No retry can end otherwise."""
        self.ended_in_step = False
        """Whether a transaction in its last step has committed that ended the job in release 0.3.0."""
        self.calls: StepCalls | None = None
        """Which of its steps have really run; None while its handler has asked for no step.

        Whatever runs steps sets it at the first one, sets its `replayed` if the job has stored steps, and notes each
        call of a step's function, of its `find` and of a transaction's block.
        """
        self.stop_reason: str | None = None
        """Why it was asked to stop: timeout, drain, recycle, cancel or lease; None if it was not."""
        self.stack = ""
        """Where it was when its timeout or a cancel stopped it."""
        self.lost = False
        """Whether its lease was lost; then its result is dropped."""
        self.finished = False
        """Whether its handler's own transaction has acknowledged it."""
        self.finishing = False
        """Whether its handler's own transaction is just about to acknowledge it."""
        self.unsure = False
        """Whether its result is in doubt: the answer to the statement that stored it was lost."""
        self.too_late = False
        """Whether its handler returned a result only after its own transaction had ended the job without one."""
        self.owes = False
        """Whether its own transaction ends a gathered job whose result is to be stored afterwards."""

    def batch_key(self, handler: Handler[...]) -> str:
        """A text that is equal for runs whose headers let them share a call of their *handler*."""
        if self._batch_key is None:
            self._batch_key = batch_key(self.job.headers, handler.batch_by, has_hook=bool(hooks().enqueues))
            if PROGRESS_HEADER in self.job.headers:
                self._batch_key += f" {progress_timeout_of(self.job.headers, None)}"
        return self._batch_key

    def log_fields(self) -> dict[str, Any]:
        """The fields of every log line about this run, and of every line that its handler writes."""
        job = self.job
        return {"job_id": job.id, "kind": job.kind, "queue": job.queue, "attempt": job.attempt}

    @property
    def task_rules(self) -> TaskRules | None:
        """The rules of its handler, if it has started and is a task of another framework."""
        return None if self.handler is None else self.handler.task_rules

    @property
    def at_most_once(self) -> bool:
        """Whether it has started, and its job would never run again if it were cut short."""
        return (rules := self.task_rules) is not None and rules.at_most_once and bool(self.started)

    def ack(self) -> Ack:
        """The acknowledgement of this run, for the database."""
        job = self.job
        tid = job.tid if self.calls is None else ""  # its first step moves the row
        # The constructor of a named tuple takes three times as long.
        return tuple.__new__(Ack, (job.id, job.token, (self.ended or time.monotonic()) - self.started, tid))

    @property
    def returns(self) -> Returns | None:
        """How the result is written, or None if none is kept. The result of a gathered job is always kept.

        Raises InvalidResult if a gather has added the job, and its handler's return type has no JSON form.
        """
        handler = self.handler
        if handler is None:
            return None
        if handler.returns is not None or not self._gathered:
            return handler.returns
        try:
            return _gathered_returns(handler)
        except InvalidHandler as error:
            if self._only_wanted:
                return None
            raise InvalidResult(self.job.kind, f"it is a child job, but {error.__cause__}") from error

    @property
    def _gathered(self) -> bool:
        headers = self.job.headers
        return PARENT_HEADER in headers or WANTED_HEADER in headers

    @property
    def _only_wanted(self) -> bool:
        """Whether the result is kept only for a gather that has not added the job. Then the job never fails over it."""
        return self.handler is not None and self.handler.returns is None and PARENT_HEADER not in self.job.headers

    def set_result(self, value: object) -> None:
        """Set *value* as the result of the job. Raises InvalidResult."""
        returns = self.returns
        if returns is None:
            raise InvalidResult(self.job.kind, "its handler does not store results: set result_for on the handler")
        self.result = returns.encode(value)

    def returned(self, value: object) -> Outcome:
        """The outcome of a handler that returned *value*, which is kept if the handler keeps results.

        Raises InvalidResult, and what `check_whole` raises.
        """
        if self.leaves is not None:
            return self.leaves
        if self.stop_reason is not None:
            self.check_whole()
        handler = self.handler
        if (handler is not None and handler.returns is None and self.job.headers == "{}") or self.returns is None:
            # The first test spares most jobs two calls. Only this worker knows what the history keeps of a workflow.
            return _SUCCESS if handler is None or handler.keep_payload is None else Outcome.kept()
        if self.finished and not self.owes:
            if value is not None and self.result is None:
                self.too_late = True
            return Outcome.done()
        if value is not None or self.result is None:
            try:
                self.set_result(value)
            except InvalidResult as error:
                if not self._only_wanted:
                    raise
                log.warning(
                    "result.not_kept",
                    **self.log_fields(),
                    reason=error.reason,
                    did="the parent job's gather will fail",
                )
                return Outcome.done()
        return Outcome.kept()

    def check_whole(self) -> None:
        """Raise CancelledError if programs of this run were ended, so that its work may be incomplete."""
        programs = (self if self.together is None else self.together[0]).programs
        if programs is not None and programs.ended and not self.finished:
            raise asyncio.CancelledError(f"job {self.job.id} must stop, and its subprocesses were terminated")

    def lost_program(self, error: BaseException | None) -> bool:
        """Whether a SIGTERM to all processes may be the cause of *error*. Then the run counts as stopped by a drain."""
        if self.finished or not hit_by_sigterm(self, error):
            return False
        self.stop_reason = self.stop_reason or "drain"
        return True

    def kept(self) -> tuple[str | None, float]:
        """The result to store, as JSON, and for how many seconds; (None, 0) if there is none to keep.

        If the handler's own transaction ends a gathered job before its result is known, the text is empty, and the run
        owes the result. Asked again afterwards, this returns the result, or the empty text if there will be none.
        """
        returns = self.returns
        if returns is None or self.handler is None:
            return None, 0.0
        if not self._gathered:
            return seal(self.result or "null"), returns.kept_s
        unknown = self.result is None and not _returns_nothing(self.handler)
        if self.finishing:
            self.owes = unknown
        kept_s = max(returns.kept_s, GATHERED_FOR_S) if PARENT_HEADER in self.job.headers else returns.kept_s
        if unknown:
            return ("", kept_s) if self.owes else (None, 0.0)
        return seal(self.result or "null"), kept_s

    @property
    def refused_step(self) -> Outcome | None:
        """Why its job must not stay done, if a step was refused after the handler's transaction had ended the job."""
        if not self.finished or self.outcome is None or self.outcome.reason != "step":
            return None
        return replace(self.outcome, reason="committed")

    @property
    def still_owes(self) -> bool:
        """Whether its job is done, and what `kept` returns is still to be stored."""
        return self.finished and self.owes

    def limit(self, timeout: float | None, progress_timeout: float | None) -> None:
        """Set its deadline, from its start."""
        self.deadline = math.inf if timeout is None else self.started + timeout
        if progress_timeout is not None:
            self.renewal = Renewal(progress_timeout, self.deadline)
            self.deadline = min(self.deadline, self.started + progress_timeout)

    def at_deadline(self, loop: asyncio.AbstractEventLoop, then: Callable[..., object], *args: object) -> None:
        """Set its timer to call *then* at its deadline, however often progress moves that."""
        awaited = self.deadline
        if self.renewal is not None and self.renewal.paused:
            awaited = min(awaited, time.monotonic() + _PAUSED_CHECK_S)

        def reached() -> None:
            if self.deadline > awaited:
                self.at_deadline(loop, then, *args)
            else:
                then(*args)

        self.timer = loop.call_later(min(max(0.0, awaited - time.monotonic()), _FOR_EVER_S), reached)

    def stop(self, why: str) -> bool:
        """Ask the handler to stop; False if that is no longer possible, or has happened before.

        An `async def` handler is cancelled. A plain handler sees it in `job.cancelled`. A call for several jobs is
        cancelled when all of them must stop. The programs that the handler has started are ended.
        """
        if self.outcome is not None:
            return False
        is_first = self.stop_reason is None
        if is_first:
            if why in ("timeout", "cancel"):
                self.stack = last_stack(self)  # first: the handler may leave that place as soon as it knows
            self.stop_reason = why
        if (rules := self.task_rules) is not None:
            rules.interrupt(*self.key, why)  # an earlier request may not have interrupted it
        if not is_first:
            return False
        called = self if self.together is None else self.together[0]
        if not self.all_stopped:
            return True
        if called.task is not None:
            called.task.cancel()
        elif called.inner is not None:
            called.inner.cancel()
        if called.programs is not None:
            called.programs.end(self)
        return True

    @property
    def all_stopped(self) -> bool:
        """Whether all jobs of the call must stop."""
        if self.together is None:
            return self.stop_reason is not None
        return all(one.stop_reason is not None or one.outcome is not None for one in self.together)

    def wait_for(self, task: asyncio.Task[Any] | None) -> None:
        """Note the task on the event loop that the thread of a plain handler waits for. Called on the loop."""
        self.inner = task

    def call(self, handler: Handler[...], arguments: dict[str, Any]) -> Any:
        """Call *handler*, and return what it returns. That is an awaitable for an async one."""
        if self.root is None or self.together is not None:
            return handler.fn(**arguments)
        if handler.is_async:
            return self.root.awaited(handler.fn(**arguments))
        return self.root.called(partial(handler.fn, **arguments))

    def hang_up(self) -> None:
        """Close the connection of its transaction: the handler gets an error, and the transaction is rolled back."""
        if (conn := self.conn) is not None:
            hang_up(conn)

    def use_connection(self, conn: Any) -> None:
        """Note the connection of its handler's transaction; None when the transaction is over."""
        self.conn = conn


@lru_cache(1024)
def _returns_nothing(handler: Handler[...]) -> bool:
    return returns_nothing(handler.fn, each=handler.batch is not None)


@lru_cache(1024)
def _gathered_returns(handler: Handler[...]) -> Returns:
    """How the result of a gathered job is written if its handler has no `result_for`."""
    return Returns(
        handler.kind, handler.fn, kept_s=GATHERED_FOR_S, max_bytes=MOST_BYTES, each=handler.batch is not None
    )
