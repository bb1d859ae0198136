"""The transactions that a handler opens through its `Job`. Each commits together with a final statement of ours.

    job.transaction()        the handler's writes, and the completion of the job
    batch.transaction()      the handler's writes, and the completion of all jobs in the batch
    any of these in a step   the handler's writes, and the completion of the step

A transaction that has only read completes no job. The final statement decides that, unless it is known beforehand.

Always true: if the run has lost its lease, the final statement detects it, and everything is rolled back (LeaseLost).
Waits for a connection or a statement end at the run's deadline, so the process need not be killed. A wait for one of
the worker's connections extends that deadline (timeouts.py).

Elsewhere: the pools (core/db/connections/handler_pools.py); steps (workflows/calls/transaction.py).
"""

import math
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from dataclasses import dataclass, field, replace
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter, async_transaction
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.pool_limits import PoolExhausted
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.db.queries.last_statement import LastStatement, send_last, send_last_commits, send_last_sync
from supervisor.core.db.queries.run_ends import Cost, ack_statement, store_rate_costs, store_rate_costs_sync
from supervisor.core.model.run_services import LibraryTransactionFactory, MarkableTransaction
from supervisor.errors import LeaseLost
from supervisor.service.worker.services.timeouts import RunTimeouts
from supervisor.service.worker.state.run import Run
lazy from supervisor.core.client import unawaited

if TYPE_CHECKING:
    from supervisor.workflows.calls.steps import WorkerSteps
    from supervisor.workflows.queries.steps import StepNote


class Connections(Protocol):
    """Where the connections come from: HandlerPools in a worker, the caller's connection in a test."""

    def connection(self) -> AbstractAsyncContextManager[Any]:
        """Lend a connection to an async handler."""
        ...

    def sync_connection(self, deadline: float, on_connection: Callable[[Any], None], /) -> AbstractContextManager[Any]:
        """Lend a connection to a handler in a thread."""
        ...


@dataclass(frozen=True, slots=True)
class LibraryConnections:
    """Lends the connection of a library such as Django, which begins and ends the transaction itself.

    Attributes:
        test_connections: In a test, the provider that lends the same connection inside the library's transaction.
    """

    lend: LibraryTransactionFactory
    test_connections: Connections | None

    def connection(self) -> NoReturn:
        """Raise RuntimeError, because these transactions are synchronous."""
        raise RuntimeError(
            "this transaction is synchronous: enter it with `with`, and in an async handler do so through sync_to_async"
        )

    @contextmanager
    def sync_connection(self, deadline: float, on_connection: Callable[[Any], None]) -> Iterator[Any]:
        """Lend the connection to the thread that owns it."""
        if self.test_connections is not None:
            with self.lend(), self.test_connections.sync_connection(deadline, on_connection) as conn:
                yield conn
            return
        with self.lend() as conn:
            on_connection(conn)
            try:
                yield conn
            finally:
                on_connection(None)


@dataclass(frozen=True, slots=True)
class Transactions:
    """The worker's resources that handler transactions need.

    Attributes:
        pools: Where connections are borrowed.
        keep: How much the history keeps of done jobs.
        session: Returns the worker's current session.
        step_ended: Called when a transactional step has committed, with its run, kind, name and seconds.
        limits: Pauses the timeouts of a run while it waits for a connection.
        has_written: In a test, whether the open block has written. The server would count the test's writes too.
    """

    pools: Connections
    schema: str
    keep: int
    session: Callable[[], int]
    step_ended: Callable[[Run, str, str, float], None] = lambda *_: None
    limits: RunTimeouts = field(default_factory=RunTimeouts)
    has_written: Callable[[], Operation[bool]] | None = None

    def with_connection(self, lend: LibraryTransactionFactory | None) -> Transactions:
        """Return a copy that uses the connection of *lend*, or this object if *lend* is None."""
        if lend is None:
            return self
        return replace(
            self, pools=LibraryConnections(lend, None if isinstance(self.pools, HandlerPools) else self.pools)
        )


@asynccontextmanager
async def _in_transaction(connections: Connections) -> AsyncIterator[Any]:
    async with connections.connection() as conn, async_transaction(conn):
        yield conn


class HandlerTransaction:
    """A transaction on a pooled connection. After any error, all of it is rolled back."""

    _has_written: bool | None = None  # None: unknown
    _is_accepted = False  # whether the last statement has taken effect

    def __init__(self, run: Run, transactions: Transactions) -> None:
        self._run = run
        self._transactions = transactions
        self._conn: Any = None
        self._block: Any = None
        self._stack: Any = None

    async def __aenter__(self) -> Any:
        pools = self._transactions.pools
        self._block = pools.connection(self._run) if isinstance(pools, HandlerPools) else _in_transaction(pools)
        try:
            if self._run.deadline == math.inf:
                self._conn = await self._block.__aenter__()
            else:
                with self._timeouts_paused():
                    self._conn = await self._block.__aenter__()
        except PoolExhausted as error:
            error.held_only_by_others = self._run.conn is None
            raise
        self._run.use_connection(self._conn)
        return self._conn

    def _timeouts_paused(self) -> AbstractContextManager[None]:
        transactions = self._transactions
        if self._run.deadline == math.inf or not isinstance(transactions.pools, HandlerPools):
            return nullcontext()
        return transactions.limits.waiting_for_connection(self._run)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        accepted = False
        self._on_block_exit(error is None)
        try:
            if error is not None:
                return bool(await self._block.__aexit__(kind, error, trace))
            try:
                transactions = self._transactions
                if (query := self._check_commit()) is not None:
                    self._has_written = await PsycopgAsyncAdapter(self._conn).run(query)
                if (last := self._last_statement()) is not None:
                    if costs := self._costs():
                        session = transactions.session()
                        await store_rate_costs(
                            self._conn, transactions.schema, session, costs, if_written=last.is_conditional
                        )
                    accepted = send_last_commits(self._conn)  # assume a commit until the reply arrives
                    reply = await send_last(self._conn, transactions.schema, last)
                    accepted = self._is_accepted = reply is True
                    if reply is False:
                        raise LeaseLost(self._run.job.id)
            except BaseException as commit_error:
                await self._block.__aexit__(type(commit_error), commit_error, commit_error.__traceback__)
                raise
            await self._block.__aexit__(None, None, None)
            self._on_commit()
        finally:
            self._run.use_connection(None)
            self._on_end(accepted)
        return None

    def __enter__(self) -> Any:
        self._stack = ExitStack()
        try:
            run, pools = self._run, self._transactions.pools
            if isinstance(pools, HandlerPools):
                with self._timeouts_paused():
                    self._conn = self._stack.enter_context(pools.sync_connection(run.deadline, run.use_connection, run))
            else:
                self._conn = self._stack.enter_context(pools.sync_connection(run.deadline, run.use_connection))
                self._stack.enter_context(self._conn.transaction())
        except BaseException as error:
            if isinstance(error, PoolExhausted):
                error.held_only_by_others = self._run.conn is None
            if time.monotonic() >= self._run.deadline:
                self._run.stop("timeout")  # the event loop's own timer is about to do the same
            self._stack.close()
            raise
        return self._conn

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        accepted = False
        self._on_block_exit(error is None)
        try:
            with self._stack.pop_all() as stack:
                if error is not None:
                    return bool(stack.__exit__(kind, error, trace))
                transactions = self._transactions
                if (query := self._check_commit()) is not None:
                    self._has_written = PsycopgAdapter(self._conn).run(query)
                if (last := self._last_statement()) is not None:
                    if costs := self._costs():
                        session = transactions.session()
                        store_rate_costs_sync(
                            self._conn, transactions.schema, session, costs, if_written=last.is_conditional
                        )
                    accepted = send_last_commits(self._conn)  # assume a commit until the reply arrives
                    reply = send_last_sync(self._conn, transactions.schema, last)
                    accepted = self._is_accepted = reply is True
                    if reply is False:
                        raise LeaseLost(self._run.job.id)
            self._on_commit()
        finally:
            self._on_end(accepted)
        return None

    def _check_commit(self) -> Operation[bool] | None:
        """Raise if the transaction must not commit. Return a query if `_last_statement` needs `_has_written`."""
        if self._run.lost:
            raise LeaseLost(self._run.job.id)
        self._run.raise_if_subprocesses_killed()
        if self._run.async_calls:
            unawaited.check(self._run, self._conn)
        return None

    def _last_statement(self) -> LastStatement | None:
        """The last statement, if it needs one. Raise if the transaction must not commit."""
        raise NotImplementedError

    def _costs(self) -> list[Cost]:
        """The reported costs to store before the last statement."""
        return []

    def _on_block_exit(self, succeeded: bool) -> None:
        """Called when the block exits. *succeeded* is false if it raised."""

    def _on_commit(self) -> None:
        """Called when the commit is confirmed."""

    def _on_end(self, accepted: bool) -> None:
        """Called last. *accepted* means that the commit was sent, and no reply has reported a lost lease."""


class StepCommit(HandlerTransaction):
    """A transaction whose last statement stores the step that *note* returns."""

    was_sent = False

    def __init__(self, run: Run, transactions: Transactions, note: Callable[[], StepNote]) -> None:
        super().__init__(run, transactions)
        self._make_note = note

    def _last_statement(self) -> LastStatement:
        self._step_note = self._make_note()
        return LastStatement("store_steps", self._step_note.parameters(self._transactions.session()), 1)

    def _on_commit(self) -> None:
        if (step := self._step_note.step).state == "done":
            self._transactions.step_ended(self._run, step.kind, step.name, self._step_note.ran_s or 0.0)

    def _on_end(self, accepted: bool) -> None:
        self.was_sent = accepted


class FinishingTransaction(HandlerTransaction, MarkableTransaction):
    """A transaction whose last statement acknowledges the jobs of *runs*: a single run, or one batch.

    One that has only read is an ordinary transaction, so a handler may have any number of those.
    """

    _refuse: Callable[[], NoReturn] | None = None  # set if the transaction must not write

    def __init__(self, runs: Sequence[Run], transactions: Transactions) -> None:
        super().__init__(runs[0], transactions)
        self._runs = runs

    @property
    def _steps(self) -> WorkerSteps | None:
        root = self._run.root
        return root.steps if root is not None and root.is_durable else None

    async def __aenter__(self) -> Any:
        if (steps := self._steps) is not None:
            await steps.prepare_to_finish()
        self._run.finishing_conn = await super().__aenter__()
        return self._conn

    def __enter__(self) -> Any:
        if (steps := self._steps) is not None:
            steps.prepare_to_finish_sync()
        self._run.finishing_conn = super().__enter__()
        return self._conn

    def _check_commit(self) -> Operation[bool] | None:
        super()._check_commit()
        if (steps := self._steps) is not None:
            self._refuse = steps.obstacle_to_finishing()
        for run in self._runs:
            if run.lost:
                raise LeaseLost(self._run.job.id)
            # After a lost reply, the database would take this transaction's result for the owed one.
            if run.finished or (run.is_result_in_doubt and run.returns is not None):
                self._refuse = self._refuse or partial(_refuse_second_write, run)
        transactions = self._transactions
        if transactions.has_written is not None:
            return transactions.has_written()
        if getattr(self._conn, "has_just_written", False):
            self._has_written = True
        elif self._refuse is not None:
            return run_ends_sql.has_written(transactions.schema)
        return None

    def _last_statement(self) -> LastStatement | None:
        if self._has_written is False:
            return None
        if self._refuse is not None:
            self._refuse()
        transactions = self._transactions
        ends = [(run.ack(), *run.result_and_retention()) for run in self._runs]
        keep = self._run.keep_level(transactions.keep)
        return ack_statement(transactions.session(), ends, keep, if_written=self._has_written is None)

    def _costs(self) -> list[Cost]:
        return [(*run.key, run.rate_cost) for run in self._runs if run.rate_cost is not None]

    def _on_block_exit(self, succeeded: bool) -> None:
        self._run.finishing_conn = None
        for run in self._runs:
            run.finishing = succeeded

    def _on_commit(self) -> None:
        self.mark_committed()

    def mark_committed(self) -> None:
        """Record the commit, and whether it has finished the jobs."""
        for run in self._runs:
            run.has_committed_block = True
            run.finished |= self._is_accepted
        if self._is_accepted and len(self._runs) == 1:
            self._run.reached_at = 0

    def _on_end(self, accepted: bool) -> None:
        for run in self._runs:
            run.finishing = False
            run.must_store_result &= run.finished
            run.is_result_in_doubt = (accepted or run.is_result_in_doubt) and not run.finished


def _refuse_second_write(run: Run) -> NoReturn:
    if run.finished:
        raise RuntimeError(
            f"job {run.job.id} was already finished by an earlier transaction of its handler, so the writes of "
            "this one are rolled back. Put all writes into one job.transaction(), or use job.step_transaction "
            "for each part"
        )
    raise RuntimeError(
        f"an earlier transaction of its handler may have finished job {run.job.id}, because the reply to "
        "its commit was lost. The writes of this one are rolled back"
    )
