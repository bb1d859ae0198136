"""What a handler gets from a test instead of from a worker: where its steps are stored, and its transactions.

    OneRun         `run`: steps are kept until the run ends, and what a job waits for never comes
    OnConnection   `drain`: steps are rows, written on the caller's connection by the service's functions

Always true: worker/steps.py decides what a run does with its steps, in both cases. On the caller's connection, a step
stays stored if its run fails later, as in the service, where each step is committed.

Elsewhere: running the handler (perform.py); the statements (supervisor/db/queries/testing.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar
from weakref import WeakKeyDictionary

from supervisor.adapters import psycopg
from supervisor.db.queries import testing as testing_sql
from supervisor.db.queries.steps import StepNote, WaitAnswer
from supervisor.errors import LeaseLost
from supervisor.model.handler import registry
from supervisor.testing import own_loop
from supervisor.worker.durable import children_store
from supervisor.worker.job_services import Offers
from supervisor.worker.step_store import finish_on
from supervisor.worker.transactions import Transactions

if TYPE_CHECKING:
    from supervisor.adapters import Adapter
    from supervisor.adapters.operation import Operation
    from supervisor.db.queries.gathering import GatheredJob
    from supervisor.db.queries.steps import StoredStep, Wait
    from supervisor.model.new_job import NewJob
    from supervisor.worker.run import Run

T = TypeVar("T")

_NO_DATABASE: Final = (
    "a transaction of the job needs a database, and this run has none: enqueue the job and use drain(conn)"
)


def without_database(steps: OneRun) -> Offers:
    """The surroundings of one run without a database."""
    return Offers(Transactions(steps, "", 0, lambda: 0), _unreported, steps, registry())


def on_connection(steps: OnConnection, session: Callable[[], int]) -> Offers:
    """The surroundings of a run whose steps and transactions are on the caller's connection."""
    return Offers(Transactions(steps, steps.schema, testing_sql.KEEP_ALL, session), _unreported, steps, registry())


def _unreported(run: Run, share: float, note: str | None) -> None:
    """Do nothing: progress is not shown in tests."""


class OneRun:
    """The steps of a run without a database. `WorkerSteps` itself remembers them; there is no later run.

    Attributes:
        due_in_s: Seconds until the waiting job goes on; None if that is unknown.
    """

    def __init__(self) -> None:
        self.due_in_s: float | None = None

    async def store(self, run: Run, step: StoredStep, error: str | None = None, ran_s: float = 0.0) -> None:
        """Do nothing."""

    async def load(self, run: Run) -> list[StoredStep]:
        """There was no earlier run."""
        return []

    async def wait(self, run: Run, wait: Wait) -> WaitAnswer:
        """Let the run wait, unless its time has come."""
        seconds = wait.for_s
        if wait.until is not None:
            seconds = (wait.until - datetime.now(UTC)).total_seconds()
        if seconds is not None and seconds <= 0:
            return WaitAnswer("done", None, None)
        if seconds is not None:
            self.due_in_s = seconds if self.due_in_s is None else min(seconds, self.due_in_s)
        return WaitAnswer("waiting", None, None)

    async def gather(self, run: Run, name: str, number: int, jobs: Sequence[NewJob]) -> None:
        """Do nothing: nothing runs *jobs*."""

    async def gathered(self, run: Run, name: str, number: int, ids: Sequence[int] | None = None) -> list[GatheredJob]:
        """None has ended: a run without a database gets here only if it has gathered no jobs."""
        return []

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* for a plain handler."""
        return own_loop.run(work)

    def connection(self) -> NoReturn:
        """Fail: there is none."""
        raise RuntimeError(_NO_DATABASE)

    def sync_connection(self, deadline: float, lent: Callable[[Any], None]) -> NoReturn:
        """Fail: there is none."""
        raise RuntimeError(_NO_DATABASE)


class OnConnection:
    """Steps and transactions of handlers on the connection of a drain. Make it in the event loop of the drain, if any.

    Always true: one task uses the connection at a time. Others wait for the end of a transaction, so a rollback undoes
    only the writes of its own task.
    """

    def __init__(self, adapter: Adapter, conn: Any, schema: str, session: int) -> None:
        self.schema = schema
        self._adapter = adapter
        self._conn = conn
        self._session = session
        self._loop = asyncio.get_running_loop() if adapter.is_async else None
        self._turns: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakKeyDictionary()

    # ---- steps

    async def store(self, run: Run, step: StoredStep, error: str | None = None, ran_s: float = 0.0) -> None:
        """Store *step*. Raises LeaseLost."""
        note = StepNote(run.job.id, run.job.token, step, error, ran_s)
        if not await self._kept(testing_sql.note_step(self.schema, self._session, note)):
            raise LeaseLost(run.job.id)

    async def load(self, run: Run) -> list[StoredStep]:
        """The steps that the job has begun."""
        return await self._kept(testing_sql.steps_of(self.schema, run.job.id))

    async def wait(self, run: Run, wait: Wait) -> WaitAnswer:
        """Let *run* wait, or learn that its wait is over. Raises LeaseLost."""
        job = run.job
        answer = await self._kept(testing_sql.wait_step(self.schema, self._session, job.id, job.token, wait))
        if answer.state is None:
            raise LeaseLost(job.id)
        return answer

    async def gather(self, run: Run, name: str, number: int, jobs: Sequence[NewJob]) -> None:
        """Enqueue *jobs* for a stored step, unless that has happened. Raises InvalidStep, LeaseLost."""
        operation = children_store.enqueue(self._adapter, self.schema, self._session, run, name, number, jobs)
        if not await self._kept(operation):
            raise LeaseLost(run.job.id)

    async def gathered(self, run: Run, name: str, number: int, ids: Sequence[int] | None = None) -> list[GatheredJob]:
        """How the jobs of a step have ended, in their order."""
        return await self._kept(children_store.ends(self.schema, run, name, number, ids))

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* for a plain handler: on the caller's event loop, or in one of its own."""
        return own_loop.run(work) if self._loop is None else finish_on(self._loop, work)

    # ---- transactions

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[Any]:
        """Lend the caller's connection to an `async def` handler, whose transaction is a savepoint there."""
        async with self._turn():
            with psycopg.lent(await self._driver(), is_async=True) as conn:
                yield conn
            await self._kept(_nothing())

    @contextmanager
    def sync_connection(self, deadline: float, lent: Callable[[Any], None]) -> Iterator[Any]:
        """Lend the caller's connection to a plain handler."""
        with psycopg.lent(self.finish(self._driver()), is_async=False) as conn:
            yield conn
        self.finish(self._kept(_nothing()))

    async def _driver(self) -> Any:
        if self._loop is not None:
            conn = self._adapter.driver
        else:
            conn = await own_loop.outside(lambda: self._adapter.driver)
        if psycopg.adapt(conn) is None:
            raise RuntimeError(
                "a transaction of the job needs a psycopg connection: "
                f"there is none below this connection, but {type(conn).__module__.split('.')[0]}"
            )
        return conn

    # ---- the connection

    async def _kept(self, operation: Operation[T]) -> T:
        """Run *operation*. What was written up to its end stays, also if the handler fails later."""

        def kept() -> Operation[T]:
            answer = yield from operation
            yield from testing_sql.guard_again(self._adapter)
            return answer

        answer: T = await self._use(lambda: self._adapter.run(kept()))
        return answer

    async def _use(self, work: Callable[[], Any]) -> Any:
        async with self._turn():
            return await (own_loop.outside(work) if self._loop is None else work())

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Wait until no other task uses the connection."""
        if _has_turn.get():
            yield
            return
        async with self._turns.setdefault(asyncio.get_running_loop(), asyncio.Lock()):
            _has_turn.set(True)
            try:
                yield
            finally:
                _has_turn.set(False)


_has_turn: Final[ContextVar[bool]] = ContextVar("has_turn", default=False)


def _nothing() -> Operation[None]:
    yield from ()
