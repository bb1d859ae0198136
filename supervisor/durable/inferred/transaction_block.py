"""The `with` form of `job.step_transaction`, whose block a replay has to skip.

    an earlier run committed it      the block is exited at the first use of its connection; `value` is restored
    an error rolled it back          that error is raised again, before the block

Changes: nothing. It reads the variables, source and bytecode of the function that contains the block.

For: handlers that are not strict, and use `job.step_transaction` as a `with` block.

Why: Python cannot skip a block, and a replay would miss the block's changes to variables.

Without it: the `with` form is rejected, as in a strict handler. Pass a function to `step_transaction`.

Elsewhere: the transaction (calls/transaction.py); the connection of a skipped block (db/connections/committed_step.py);
what a replay misses (skipped_block.py); the timeout (block_timeout.py).
"""

from __future__ import annotations

import inspect
import json
import sys
import time
from types import FrameType, TracebackType
from typing import Any, Final

from supervisor.db.connections.committed_step import AlreadyCommitted, AsyncCommittedConnection, CommittedConnection
from supervisor.durable.calls.caller import StepCaller
from supervisor.durable.calls.transaction import Writes, awaiting, blocking
from supervisor.durable.inferred.block_probe import change_is_seen
from supervisor.durable.inferred.block_timeout import BlockLimit
from supervisor.durable.inferred.skipped_block import JUMP, BlockWatch, Unwatched, digest_of_block
from supervisor.durable.journal.call import Call, Procedure
from supervisor.durable.journal.origin import NO_DIGEST
from supervisor.durable.queries.steps import StoredStep
from supervisor.durable.values import stored_errors
from supervisor.durable.values.forms import ANYTHING
from supervisor.errors import InvalidStep
from supervisor.model.outcome import InDoubt, Outcome, is_failure
from supervisor.model.return_values import Unstorable
from supervisor.model.steps import MAX_STEP_BYTES, inside_step
from supervisor.patches import Patch

_CHANGED: Final = '{"changed":'
_STOP: Final = "stop"
_NO_YIELD: Final = "generator didn't yield"
KEEP_VALUE: Final = (
    "Return the data as the step's result instead: make the block a function that takes the connection, and write "
    "value = job.step_transaction(name, function, *args). Or write tx = job.step_transaction(name), and set tx.value "
    "in the block"
)

patch = Patch(__name__)


class TransactionBlock(Unwatched):
    """See `Job.step_transaction`.

    Attributes:
        value: What is stored with the step, as JSON. The handler may set it in the block, and read it after the block.
    """

    def __init__(self, steps: StepCaller, call: Call, timeout_s: float | None) -> None:
        self._steps = steps
        self._call = call
        self._timeout_s = timeout_s
        self._limit: BlockLimit | None = None
        self._used = False
        self._changes: list[str] = []
        self.value: Any = None

    async def __aenter__(self) -> Any:
        if not await self._steps.on_loop(self._next(), self._begin(sys._getframe(1))):
            return AsyncCommittedConnection.make()
        try:
            conn = await awaiting(self._writes.begin(is_async=True))
        except BaseException as error:
            await self._steps.on_loop(self._call, self._end(error))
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
            error = late
        self._changes = self._watch.changes(failed=error is not None)
        try:
            caught = error is not None and bool(await self._writes.roll_back(error))
            if error is None:
                await awaiting(self._writes.commit(self._row))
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
            conn = blocking(self._writes.begin(is_async=False))
        except BaseException as error:
            self._steps.in_thread(self._call, self._end(error))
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
            error = late
        self._changes = self._watch.changes(failed=error is not None)
        try:
            caught = error is not None and bool(self._writes.roll_back(error))
            if error is None:
                blocking(self._writes.commit(self._row))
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
            self._call = self._steps.new_call(self._call.name, "transaction", item=self._call.item)
        self._used = True
        return self._call

    def _begin(self, caller: FrameType) -> Procedure:
        """Return whether the block has to run."""
        call, steps = self._call, self._steps
        call.digest = f"{NO_DIGEST}.{call.digest.partition('.')[2].rstrip('.')}.{digest_of_block(caller)}"
        yield from steps.ask(call)
        if call.delivered and call.stored.state == "failed":
            for name in _changed_before(call.stored.value):
                self._refuse_change(name)
            raise steps.error_of(call)
        handler = None if steps.run.handler is None else getattr(inspect.unwrap(steps.run.handler.fn), "__code__", None)
        try:
            self._watch = BlockWatch(caller, alone=steps.conductor.tree.alone, handler=handler)
        except Exception as error:  # the handler would never see this error without the engine
            yield steps.conductor.stop_at(call, error)
        if call.delivered:
            steps.skipped_block = call.label
            self._read_value()
            return False
        call.this_try = self._writes = Writes(steps, call)
        inside_step.set(call)
        self._span = self._steps.host.span("transaction", call.name, call.stored.number)
        self._span.__enter__()
        return True

    def _skipped(self, error: BaseException | None) -> bool:
        """Exit a block that an earlier run committed. Return whether to swallow *error*."""
        self._read_value()
        mark, *changes = (self._call.stored.again or "-").split()
        if self._call.stored.origin is None:
            mark, changes = _STOP, self._watch.likely_changes
        missed = self._watch.missed(changes) if mark == _STOP else None
        if missed is not None:
            self._refuse_change(missed)
        return isinstance(error, AlreadyCommitted)

    def _refuse_change(self, name: str) -> None:
        if self._steps.conductor.journal.keeps("skipped_block"):
            return
        if name == JUMP:
            reason = (
                "its block was left by return, break or continue, but a replay skips the block. Move that statement "
                "after the block"
            )
        else:
            reason = f"its block has changed {name!r}, which is used afterwards, but a replay skips the block"
        self._steps.refuse(self._call.label, f"{reason}. {KEEP_VALUE}")

    def _read_value(self) -> None:
        self.value = ANYTHING.decode(self._call.stored.value or "null")

    def _end(self, error: BaseException | None) -> Procedure:
        """Record the end of the transaction, with *error* if it did not commit, and wait for its delivery."""
        call, conductor = self._call, self._steps.conductor
        self._span.__exit__(None, error, None)
        inside_step.set(None)
        ran_s = time.monotonic() - self._writes.began
        self._steps.calls.ended(call.name, None, self._writes.began, error)
        call.this_try = None
        if error is not None:
            yield from self._writes.stop_if_unsure(error)
        if isinstance(error, InvalidStep | InDoubt):
            yield conductor.stop_at(call, error)
        elif isinstance(error, Exception | SystemExit):
            call.step = call.stored._replace(failures=call.stored.failures + is_failure(error))
            changed = [name for name in self._changes if name != JUMP]
            call.ends(
                "failed",
                _with_changes(stored_errors.encode(error), changed),
                ran_s,
                Outcome.failed(error).error,
            )
            call.error = error
        elif error is not None:
            if not isinstance(error, GeneratorExit):
                yield conductor.give_up(call)
            return
        elif self._writes.row is None:  # the handler has rolled it back on purpose, by psycopg.Rollback
            call.ends("done", self._text(), ran_s)
            call.step = call.stored._replace(again=self._mark())
        yield conductor.end(call)
        if error is None:
            self._read_value()

    def _text(self) -> str:
        try:
            return ANYTHING.encode(self.value, field="its value", max_bytes=MAX_STEP_BYTES, nul=True)
        except Unstorable as error:
            self._steps.refuse(
                self._call.label, f"its result cannot be stored, so its transaction was rolled back: {error}"
            )

    def _mark(self) -> str | None:
        return " ".join([_STOP, *self._changes]) if self._changes else None

    def _row(self) -> StoredStep:
        return self._writes.done(self._text(), self._mark())


def _with_changes(text: str, names: list[str]) -> str:
    """Add to the *text* of an error the *names* of the variables that a block had changed before it raised."""
    return f"{_CHANGED}{json.dumps(names)},{text[1:]}" if names else text


def _changed_before(text: str | None) -> list[str]:
    """The names that `_with_changes` has added to *text*."""
    if text is None or not text.startswith(_CHANGED):
        return []
    names: list[str] = json.JSONDecoder().raw_decode(text, len(_CHANGED))[0]
    return names


def misses_block(error: BaseException) -> bool:
    """Return whether *error* is what Python raises when the handler relies on a block that was skipped."""
    if isinstance(error, NameError):
        return isinstance(error, UnboundLocalError) or "free variable" in str(error)
    return isinstance(error, AlreadyCommitted) or (type(error) is RuntimeError and error.args == (_NO_YIELD,))


def lost_variable(steps: StepCaller, error: BaseException) -> InvalidStep:
    """Return the InvalidStep that explains an *error* for which `misses_block` is true."""
    if isinstance(error, NameError):
        reason = f"a replay skips its block, so the variables that the block sets are missing ({error}). {KEEP_VALUE}"
    else:
        reason = (
            "a replay exits its block at the first use of the connection, and the context manager around it does not "
            "allow that. Make the context manager only pass on the connection and return the result of __exit__"
        )
    lost = InvalidStep(steps.run.job.kind, steps.skipped_block or "", reason)
    lost.__cause__ = error
    return lost


@patch.probe
def _sees_a_change() -> bool:
    return change_is_seen(lambda: BlockWatch(sys._getframe(1), alone=True, handler=None))
