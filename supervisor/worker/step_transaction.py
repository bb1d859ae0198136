"""A step whose effect is the handler's own writes: both commit together, so it happens exactly once.

Always true: if an earlier run has committed the step, nothing is written again. Then the block is left at the first use
of its connection, and `value` is what that run has stored.

Elsewhere: the other steps (steps.py); the connection in such a case (db/connections/committed_step.py).
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any

from supervisor.db.connections.committed_step import AlreadyCommitted, AsyncCommittedConnection, CommittedConnection
from supervisor.db.queries.steps import StepNote, StoredStep, note_steps, note_steps_sync
from supervisor.model.outcome import is_failure
from supervisor.model.return_values import Unstorable
from supervisor.model.steps import MAX_STEP_BYTES
from supervisor.worker.transactions import HandlerTransaction, Transactions

if TYPE_CHECKING:
    from supervisor.worker.run import Run
    from supervisor.worker.steps import WorkerSteps


class WorkerStepTransaction(HandlerTransaction):
    """See `Job.step_transaction`.

    Attributes:
        value: What is stored with the step, as JSON. The handler may set it in the block, and read it after the block.
    """

    def __init__(self, run: Run, transactions: Transactions, steps: WorkerSteps, name: str) -> None:
        super().__init__(run, transactions)
        self._steps = steps
        self._name = name
        self._number = steps.next_number(name)
        self._stored: StoredStep | None = None
        self._earlier = False
        self._began = 0.0
        self.value: Any = None

    async def __aenter__(self) -> Any:
        if self._known(await self._steps.on_loop(self._steps.begin(self._name, self._number, "transaction"))):
            return AsyncCommittedConnection.make()
        conn = await super().__aenter__()
        self._entered()
        return conn

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._earlier:
            return isinstance(error, AlreadyCommitted)
        with self._leaving(error):
            return await super().__aexit__(kind, error, trace)

    def __enter__(self) -> Any:
        if self._known(self._steps.in_thread(self._steps.begin(self._name, self._number, "transaction"))):
            return CommittedConnection.make()
        conn = super().__enter__()
        self._entered()
        return conn

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._earlier:
            return isinstance(error, AlreadyCommitted)
        with self._leaving(error):
            return super().__exit__(kind, error, trace)

    def _entered(self) -> None:
        """The block begins."""
        self._steps.enter(self._name)
        self._span = self._steps.traces.step("transaction", self._name, self._number)
        self._span.__enter__()

    @contextmanager
    def _leaving(self, error: BaseException | None) -> Iterator[None]:
        """The block has ended, with *error* if there is one, and now the transaction ends."""
        try:
            yield
        except BaseException as refused:
            error = refused
            raise
        finally:
            self._span.__exit__(None, error, None)
            self._steps.exit(self._name)
            self._steps.calls.ended(self._name, None, self._began, error)
            if is_failure(error):
                self._transactions.step_ended(self._run, "transaction", "failed")

    def _known(self, stored: StoredStep | None) -> bool:
        """Use the stored step. Return whether an earlier run has committed the step."""
        self._began = time.monotonic()
        if stored is not None and stored.state == "done":
            self._earlier = True
            self.value = self._steps.plain(stored.value)
        return self._earlier

    async def _send_last(self) -> bool:
        of = self._transactions
        return bool(await note_steps(self._conn, of.schema, of.session(), [self._note()]))

    def _send_last_sync(self) -> bool:
        of = self._transactions
        return bool(note_steps_sync(self._conn, of.schema, of.session(), [self._note()]))

    def _note(self) -> StepNote:
        try:
            text = self._steps.plain_text(self.value, MAX_STEP_BYTES)
        except Unstorable as error:
            raise self._steps.invalid(
                self._name, f"its value cannot be stored, so it was rolled back: {error}"
            ) from error
        self._stored = StoredStep(self._name, self._number, self._steps.place(), "transaction", "done", text, 0)
        job = self._run.job
        return StepNote(job.id, job.token, self._stored, None, time.monotonic() - self._began)

    def _committed(self) -> None:
        assert self._stored is not None
        self._steps.remember(self._stored)
        self._transactions.step_ended(self._run, "transaction", "done")
        self.value = self._steps.plain(self._stored.value)
