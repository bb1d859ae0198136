"""A step's transaction: an attempt's writes commit together with the step's record, so they happen exactly once.

    the attempt's first block opens it --> later blocks are savepoints --> the function returns --> commit
                                                                           the function raises --> rollback

A block in a different thread or event loop than the function cannot stay open, because other jobs share that thread. It
commits on exit, and marks the step so that the function is not called again.

Always true: if the outcome of the commit is unknown, the run ends, and the next run reads it from the database.

Elsewhere: calling the function (step.py); the connection (`Host.transaction`).
"""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from supervisor.core.adapters.operation import drive, drive_async, sqlstate
from supervisor.core.adapters.psycopg import async_transaction
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.run_services import LibraryTransactionFactory, TransactionInStep
from supervisor.core.model.steps import Waiting, inside_step
from supervisor.core.model.transitions import JobEvent
from supervisor.errors import LeaseLost
from supervisor.workflows.calls.stream import current_step_attempt
from supervisor.workflows.journal.call import Call, Procedure
from supervisor.workflows.queries.steps import StepNote, StoredStep
lazy from supervisor.workflows.calls.caller import StepCaller
lazy from supervisor.workflows.host import Commit, HostedRun

_IN_FAILED_TRANSACTION: Final = "25P02"


def blocking(procedure: Procedure) -> Any:
    """Execute a `Writes` procedure on a sync connection, where everything that it yields is already complete."""
    return drive(procedure, lambda done: done)


def awaiting(procedure: Procedure) -> Any:
    """Return a coroutine that executes a `Writes` procedure on an async connection."""
    return drive_async(procedure, lambda work: work)


class Writes:
    """The writes of one attempt of *call* to the queue's database. Most attempts have none."""

    conn: Any = None
    """The connection, while the transaction is open."""
    is_commit_deferred = False
    """Whether the first block has exited, and the transaction is waiting for the function to return."""
    thread_and_mode: tuple[int, bool] | None = None
    """The thread in which the function runs, and whether it is async."""
    row: StoredStep | None = None
    """The row that is committed with the writes. Set when the commit starts, and reset if the database rejects it."""
    committed = False
    has_seen_stop = False
    """Whether the function has read `job.cancelled` as true, so that its work may be incomplete."""
    after: tuple[Callable[[], Any], ...] = ()
    """The callbacks to run after the commit."""
    _transaction: Commit | None = None
    _connection_kind = (True, False)  # whether the connection is the worker's, and whether it is async
    _connect_error: BaseException | None = None

    def __init__(self, steps: StepCaller, call: Call) -> None:
        self.call = call
        self.run = steps.run
        self.began = time.monotonic()
        self._steps = steps

    def keep_result(self) -> None:
        """Record the job result that the function has set with the step, because a replay skips the function."""
        if (step := self.call.stored).identity is not None and self.run.result is not None:
            identity = step.identity | {"result": self.run.result}
            if self.run.result_note is not None:
                identity["result_note"] = self.run.result_note
            self.call.step = step._replace(identity=identity)

    # ---- the start

    def wait(self) -> bool:
        """The first block has ended. Return whether the transaction stays open until the function returns."""
        self.is_commit_deferred = self.thread_and_mode == (threading.get_ident(), self._connection_kind[1])
        return self.is_commit_deferred

    def joins_open_transaction(self, lend: LibraryTransactionFactory | None, *, is_async: bool) -> bool:
        """Return whether a new block joins the open transaction. Raises InvalidStep if it cannot join."""
        if self.call.this_try is not self:
            self._steps.refuse(
                self.call.label,
                "a transaction was opened after the step's function had finished. Make the function wait for the "
                "tasks and threads that it starts",
            )
        if self._transaction is not None and (self.conn is None or self._connection_kind != (lend is None, is_async)):
            reason = (
                "it opened transactions on two different connections, but a step can commit with only one. Split it "
                "into two steps"
            )
            self._steps.refuse(self.call.label, reason)
        return self._transaction is not None

    def begin(self, lend: LibraryTransactionFactory | None = None, *, is_async: bool) -> Procedure:
        """Begin the transaction, and return its connection."""
        self._transaction = self._steps.host.transaction(self.run, self._note, lend)
        self._connection_kind = (lend is None, is_async)
        self.after = ()
        self.committed = False
        try:
            self.conn = yield self._transaction.__aenter__() if is_async else self._transaction.__enter__()
        except BaseException as error:
            self._transaction = None
            self._connect_error = error if isinstance(error, Exception) else None
            raise
        return self.conn

    # ---- the end

    def done(self, value: str) -> StoredStep:
        """The row of the step with the JSON text *value*."""
        conductor = self._steps.conductor
        row = self.call.stored._replace(state="done", value=value, again=None)
        is_next = conductor.is_idle and conductor.notes.streams is None  # otherwise it is stored again, in sequence
        if not is_next:
            return row
        identity = None if row.identity is None else row.identity | {"at": conductor.journal.now()}
        return row._replace(seen=conductor.journal.next_count(), identity=identity)

    def roll_back(self, error: BaseException) -> Any:
        """Roll back, and return whether *error* was only a request to roll back. Await it on an async connection."""
        return self.leave(self._pop_transaction(), error)

    def leave(self, block: Any, error: BaseException | None) -> Any:
        """End *block*, which is the transaction or a savepoint in it. On an async connection, await it."""
        exc_info = (None, None, None) if error is None else (type(error), error, error.__traceback__)
        return block.__aexit__(*exc_info) if self._connection_kind[1] else block.__exit__(*exc_info)

    def _pop_transaction(self) -> Commit:
        transaction, self._transaction, self.conn, self.is_commit_deferred = self._transaction, None, None, False
        assert transaction is not None
        return transaction

    def commit(self, row: Callable[[], StoredStep]) -> Procedure:
        """Commit together with the step's *row*. The transaction is over afterwards, even if this raises."""
        has_waited = self.is_commit_deferred
        transaction = self._pop_transaction()
        previous_row = self.row
        self._row = row
        try:
            yield self.leave(transaction, None)
        except BaseException as error:
            if not (self.committed or (transaction.was_sent and (sqlstate(error) or "08")[:2] in ("08", "57"))):
                self.row = previous_row
            if has_waited and sqlstate(error) == _IN_FAILED_TRANSACTION:
                raise RuntimeError(
                    f"step {self.call.label!r} was rolled back, because its function caught a database error that had "
                    "aborted the transaction. The transaction stays open until the function returns, so put a "
                    "statement that may fail into a savepoint, such as conn.transaction() or Django's atomic()"
                ) from error
            raise
        self.call.step, self.call.has_row = self.row, True
        for callback in self.after:
            if inspect.isawaitable(result := callback()):
                yield result

    def _note(self) -> StepNote:
        job, self.row = self.run.job, self._row()
        if self.call.this_try is not self or self.call.cancelled_at is not None:  # the thread outlived its attempt
            raise asyncio.CancelledError
        ran_s = time.monotonic() - self.began if self.row.state == "done" else None
        return StepNote(job.id, job.token, self.row, None, ran_s, None)

    def stop_if_unsure(self, error: BaseException) -> Procedure:
        """End the run unless *error*, which ended the attempt, is certain to be the step's outcome."""
        conductor = self._steps.conductor
        if self.row is not None and isinstance(error, asyncio.CancelledError):
            conductor.halt(Waiting(), Outcome(JobEvent.SNOOZED, None, 0.0))
        if self.row is not None or error is self._connect_error or isinstance(error, LeaseLost):
            yield conductor.stop_at(self.call, error)


def writes_of_caller(run: HostedRun) -> Writes | None:
    """Return the `Writes` of the caller's attempt, or None outside the steps of *run*."""
    if (call := inside_step.get()) is None:
        return None
    attempt = current_step_attempt.get()
    writes = attempt if isinstance(attempt, Writes) and attempt.call is call else getattr(call, "this_try", None)
    return writes if isinstance(writes, Writes) and writes.run is run else None


class StepBlock(TransactionInStep):
    """Implements `job.transaction()`, `job_session` and `job_atomic` inside a step."""

    def __init__(self, writes: Writes, lend: LibraryTransactionFactory | None = None) -> None:
        self._writes = writes
        self._lend = lend
        self._savepoint: Any = None

    def after_commit(self, call: Callable[[], Any]) -> Any:
        """Call *call* once the block's writes are committed. If they are already, return what it returns."""
        if self._writes.conn is None:
            return call()
        self._writes.after += (call,)
        return None

    def mark_committed(self) -> None:
        """Mark the writes as committed, regardless of any later exception."""
        self._writes.committed = True

    def __enter__(self) -> Any:
        return blocking(self._begin(is_async=False))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return bool(blocking(self._end(error)))

    async def __aenter__(self) -> Any:
        return await awaiting(self._begin(is_async=True))

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return bool(await awaiting(self._end(error)))

    def _begin(self, *, is_async: bool) -> Procedure:
        writes = self._writes
        if not writes.joins_open_transaction(self._lend, is_async=is_async):
            return (yield from writes.begin(self._lend, is_async=is_async))
        self._savepoint = async_transaction(writes.conn) if is_async else writes.conn.transaction()
        return (yield self._savepoint.__aenter__() if is_async else self._savepoint.__enter__()).connection

    def _end(self, error: BaseException | None) -> Procedure:
        writes = self._writes
        if self._savepoint is not None:
            return (yield writes.leave(self._savepoint, error))
        if error is None and not writes.wait():
            yield from writes.commit(lambda: writes.call.stored._replace(again="answer"))
        return error is not None and (yield writes.roll_back(error))
