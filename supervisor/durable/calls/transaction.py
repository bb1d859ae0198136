"""A step whose effect is the handler's own writes: both commit together, so it happens exactly once.

    an earlier run has committed it      the block is left at the first use of its connection; `value` is as stored
    it was rolled back by an error       that error is raised again, before the block

Always true: if it is unknown whether the commit went through, the run ends, and the next one reads the answer.

Elsewhere: the connection of a block that is left (db/connections/committed_step.py); what a run misses by that
(inferred/skipped_block.py); its timeout (transaction_timeout.py).
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
from types import FrameType, TracebackType
from typing import Any, Final

from supervisor.adapters.operation import sqlstate
from supervisor.db.connections.committed_step import AlreadyCommitted, AsyncCommittedConnection, CommittedConnection
from supervisor.db.queries.last_statement import LastStatement
from supervisor.db.queries.steps import StepNote, noted
from supervisor.durable.calls.caller import Caller
from supervisor.durable.calls.transaction_timeout import BlockLimit
from supervisor.durable.inferred.skipped_block import JUMP, BlockWatch, digest_of_block
from supervisor.durable.journal.call import Call, Procedure
from supervisor.durable.journal.origin import NO_DIGEST
from supervisor.durable.values import stored_errors
from supervisor.durable.values.forms import ANYTHING
from supervisor.errors import InvalidStep, LeaseLost
from supervisor.model.outcome import InDoubt, Outcome, is_failure
from supervisor.model.return_values import Unstorable
from supervisor.model.steps import MAX_STEP_BYTES, Waiting, inside_step
from supervisor.model.transitions import JobEvent
from supervisor.worker.transactions import HandlerTransaction

_STOP: Final = "stop"
KEEP_VALUE: Final = (
    "Keep what the block reads in the step's value: tx = job.step_transaction(name), set tx.value in the block, and "
    "read tx.value after it"
)


class WorkerStepTransaction(HandlerTransaction):
    """See `Job.step_transaction`.

    Attributes:
        value: What is stored with the step, as JSON. The handler may set it in the block, and read it after the block.
    """

    def __init__(self, steps: Caller, call: Call, timeout_s: float | None) -> None:
        super().__init__(steps.run, steps.host.transactions)
        self._steps = steps
        self._call = call
        self._timeout_s = timeout_s
        self._limit: BlockLimit | None = None
        self._used = False
        self._began = 0.0
        self._accepted = False
        self._changes: list[str] = []
        self.value: Any = None

    async def __aenter__(self) -> Any:
        if not await self._steps.on_loop(self._next(), self._begin(sys._getframe(1))):
            return AsyncCommittedConnection.make()
        try:
            conn = await super().__aenter__()
        except BaseException as error:
            await self._steps.on_loop(self._call, self._end(error, entered=False))
            raise
        if self._timeout_s is not None:
            self._limit = BlockLimit(self._steps, self._call, self._timeout_s)
            await self._limit.begin_on_loop()
        return conn

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._call.delivered:
            return self._skipped(error)
        late = None if self._limit is None else await self._limit.end_on_loop(error)
        if late is not None:
            kind, error, trace = type(late), late, late.__traceback__
        self._changes = self._watch.changes(failed=error is not None)
        try:
            caught = await super().__aexit__(kind, error, trace)
        except BaseException as refused:
            await self._steps.on_loop(self._call, self._end(refused))
            raise
        await self._steps.on_loop(self._call, self._end(None if caught else error))
        if late is not None:
            raise late
        return caught

    def __enter__(self) -> Any:
        if not self._steps.in_thread(self._next(), self._begin(sys._getframe(1))):
            return CommittedConnection.make()
        try:
            conn = super().__enter__()
        except BaseException as error:
            self._steps.in_thread(self._call, self._end(error, entered=False))
            raise
        if self._timeout_s is not None:
            self._limit = BlockLimit(self._steps, self._call, self._timeout_s)
            self._limit.begin_in_thread(conn)
        return conn

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._call.delivered:
            return self._skipped(error)
        late = None if self._limit is None else self._limit.end_in_thread(error)
        if late is not None:
            kind, error, trace = type(late), late, late.__traceback__
        self._changes = self._watch.changes(failed=error is not None)
        try:
            caught = super().__exit__(kind, error, trace)
        except BaseException as refused:
            self._steps.in_thread(self._call, self._end(refused))
            raise
        self._steps.in_thread(self._call, self._end(None if caught else error))
        if late is not None:
            raise late
        return caught

    def _next(self) -> Call:
        """The call for the block that begins. Each use of this object is a step of its own."""
        if self._used:
            self._call = self._steps.new_call(self._call.name, "transaction")
        self._used, self._accepted = True, False
        return self._call

    def _begin(self, caller: FrameType) -> Procedure:
        """Return whether the block has to run."""
        call, steps = self._call, self._steps
        call.digest = f"{NO_DIGEST}.{call.digest.partition('.')[2].rstrip('.')}.{digest_of_block(caller)}"
        yield from steps.ask(call)
        if call.delivered and call.stored.state == "failed":
            for name in stored_errors.changed_before(call.stored.value):
                self._refuse_change(name)
            raise steps.error_of(call)
        handler = None if steps.run.handler is None else getattr(inspect.unwrap(steps.run.handler.fn), "__code__", None)
        try:
            self._watch = BlockWatch(caller, alone=steps.conductor.tree.alone, handler=handler)
        except Exception as error:  # in memory, the handler would not get this error
            yield steps.conductor.stop_at(call, error)
        if call.delivered:
            steps.skipped_block = call.label
            self._read_value()
            return False
        self._began = time.monotonic()
        inside_step.set(call)
        self._span = self._steps.host.span("transaction", call.name, call.stored.number)
        self._span.__enter__()
        return True

    def _skipped(self, error: BaseException | None) -> bool:
        """The block is left that an earlier run has committed. Return whether to swallow *error*."""
        self._read_value()
        mark, *changes = (self._call.stored.again or "-").split()
        if self._call.stored.origin is None:
            mark, changes = _STOP, self._watch.likely_changes
        missed = self._watch.missed(changes) if mark == _STOP else None
        if missed == JUMP:
            reason = (
                "its block was left by return, break or continue, but later runs skip it: move that behind the block"
            )
            self._steps.refuse(self._call.label, f"{reason}. {KEEP_VALUE}")
        if missed is not None:
            self._refuse_change(missed)
        return isinstance(error, AlreadyCommitted)

    def _refuse_change(self, name: str) -> None:
        reason = f"its block has changed {name!r}, which is used after it, but later runs skip the block"
        self._steps.refuse(self._call.label, f"{reason}. {KEEP_VALUE}")

    def _read_value(self) -> None:
        self.value = ANYTHING.decode(self._call.stored.value or "null")

    def _end(self, error: BaseException | None, *, entered: bool = True) -> Procedure:
        """The transaction is over, with *error* if it has not committed. Return when it is the handler's turn.

        Args:
            entered: False if the worker got no connection. That fails the attempt, whatever the handler catches.
        """
        call, conductor = self._call, self._steps.conductor
        self._span.__exit__(None, error, None)
        inside_step.set(None)
        ran_s = time.monotonic() - self._began
        self._steps.calls.ended(call.name, None, self._began, error)
        if self._accepted and error is not None and (sqlstate(error) or "08")[:2] in ("08", "57"):
            if isinstance(error, asyncio.CancelledError):
                conductor.halt(Waiting(), Outcome(JobEvent.SNOOZED, None, 0.0))
            yield conductor.stop_at(call, error)
        elif isinstance(error, LeaseLost | InvalidStep | InDoubt) or (isinstance(error, Exception) and not entered):
            yield conductor.stop_at(call, error)
        elif isinstance(error, Exception | SystemExit):
            call.step = call.stored._replace(failures=call.stored.failures + is_failure(error))
            changed = [name for name in self._changes if name != JUMP]
            call.ends(
                "failed",
                stored_errors.with_changes(stored_errors.encode(error), changed),
                ran_s,
                Outcome.failed(error).error,
            )
            call.error = error
        elif error is not None:
            if not isinstance(error, GeneratorExit):
                yield conductor.give_up(call)
            return
        elif self._accepted:
            call.has_row = True
            self._transactions.step_ended(self._run, "transaction", "done")
        else:  # the handler has rolled it back on purpose, by psycopg.Rollback
            call.ends("done", self._text(), ran_s)
            call.step = call.stored._replace(again=self._mark())
        yield conductor.end(call)
        if error is None:
            self._read_value()

    def _ended(self, accepted: bool) -> None:
        self._accepted = accepted

    def _last(self) -> LastStatement:
        return LastStatement("store_steps", noted(self._transactions.session(), [self._note()]), 1)

    def _text(self) -> str:
        try:
            return ANYTHING.encode(self.value, field="its value", max_bytes=MAX_STEP_BYTES, nul=True)
        except Unstorable as error:
            self._steps.refuse(self._call.label, f"its value cannot be stored, so it was rolled back: {error}")

    def _mark(self) -> str | None:
        return " ".join([_STOP, *self._changes]) if self._changes else None

    def _note(self) -> StepNote:
        call, conductor, job = self._call, self._steps.conductor, self._run.job
        step = call.stored._replace(state="done", value=self._text(), again=self._mark())
        if conductor.quiet:  # else another branch may be first
            step = step._replace(seen=conductor.journal.next_count())
        self._step = step
        return StepNote(job.id, job.token, step, None, time.monotonic() - self._began, None)

    def _committed(self) -> None:
        self._call.step = self._step
