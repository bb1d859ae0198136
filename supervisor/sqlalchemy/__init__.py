"""Sessions of SQLAlchemy in handlers: what a session writes commits together with the end of its job.

    job.transaction() --connection--> dialect.py, which neither commits nor closes it --> binding.py --> session

The transaction belongs to `job.transaction()`, which ends it. So `commit` and `rollback` of a session end a savepoint
inside that transaction.

Always true: a session writes on the job's connection or not at all, and that connection is returned unchanged. Only
`async with` imports SQLAlchemy's async classes, which need greenlet.

Elsewhere: enqueueing on a session (adapters/sqlalchemy.py); the transaction (worker/transactions.py).
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from functools import partial
from importlib import import_module
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import await_only

from supervisor.errors import NotExactlyOnce
from supervisor.model.job import Job
from supervisor.model.run_services import InStep
from supervisor.patches import sqlalchemy_session
from supervisor.sqlalchemy.binding import Binding
from supervisor.sqlalchemy.commits import Commits

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession

__all__ = ["JobSession", "job_session"]

sqlalchemy_session.patch.apply()

S = TypeVar("S", bound=Session)
A = TypeVar("A", bound="AsyncSession")
Ending = tuple[type[BaseException] | None, BaseException | None, TracebackType | None]


@overload
def job_session(job: Job) -> JobSession: ...
@overload
def job_session(job: Job, sessions: Callable[[], S], *, read_committed: bool = False) -> AbstractContextManager[S]: ...
@overload
def job_session(
    job: Job, sessions: Callable[[], A], *, read_committed: bool = False
) -> AbstractAsyncContextManager[A]: ...
def job_session(job: Job, sessions: Any = None, *, read_committed: bool = False) -> Any:
    """A session whose writes commit together with the end of *job*, or not at all.

    ``async with job_session(job) as session`` in an async handler, ``with`` in a plain one. It needs no engine.
    In the function of a step, it commits with that step instead, and the job goes on (`Job.transaction`).
    Only ``async with`` needs greenlet. `SUPERVISOR_POOL_SIZE` limits how many such sessions a worker has at a time.

    The job's connection takes the place of each engine that the session chooses, also by `binds` or `get_bind`. A
    worker connects through the engine once to read its `search_path` and time zone, or for each block if its pool has
    `checkout` listeners. In `drain`, the session's main engine stands for the connection of the test.

    `after_commit` listeners are called once, after the job's commit. Collect their work in `session.info`: what is
    there at a `commit()` outlasts a later `rollback()`. The statements COMMIT and ROLLBACK are refused.

    Your engine's execution options, listeners, `search_path` and time zone apply. The session has the worker's database
    login, not your engine's. Nothing applies that `connect_args` or a `connect` listener sets. Set such values in an
    `after_begin` listener. An engine on another database than the queue's can only be read. A write raises
    `NotExactlyOnce`. The block needs the isolation level `READ COMMITTED`. If your engine asks for a stricter one, but
    this code does not need it, pass `read_committed=True`.

    Args:
        sessions: What makes your sessions: a `sessionmaker`, an `async_sessionmaker`, a scoped session such as Flask's
            `db.session`, or a class. None: a session of SQLAlchemy, or of SQLModel if the program uses that.
            Give `sqlmodel.Session` so that type checkers know its `exec`.
        read_committed: Run at READ COMMITTED, although the engine asks for a stricter level.

    Raises:
        NotExactlyOnce: The session would write outside of the job's transaction, or not as its engine says.
    """
    return JobSession(job, sessions, read_committed=read_committed)


class JobSession:
    """What `job_session` returns: `with` gives a Session, `async with` an AsyncSession."""

    def __init__(self, job: Job, sessions: Callable[..., Any] | None, *, read_committed: bool = False) -> None:
        self._job = job
        self._sessions = sessions
        self._read_committed = read_committed
        self._undone = job.services is not None and job.services.undone
        self._block: Any = None

    def __enter__(self) -> Session:
        self._block = self._plain()
        session: Session = self._block.__enter__()
        return session

    def __exit__(self, *ending: *Ending) -> bool | None:
        return bool(self._block.__exit__(*ending))

    async def __aenter__(self) -> AsyncSession:
        self._block = self._async()
        session: AsyncSession = await self._block.__aenter__()
        return session

    async def __aexit__(self, *ending: *Ending) -> bool | None:
        return bool(await self._block.__aexit__(*ending))

    @contextmanager
    def _plain(self) -> Iterator[Session]:
        session = (self._sessions or _usual("sqlmodel", "sqlalchemy.orm").Session)()
        self._check_fresh(session)
        with ExitStack() as transaction, ExitStack() as stack:
            conn = transaction.enter_context(block := self._job.transaction())
            binding = stack.enter_context(self._binding(session, conn, scoped_session))
            commits = stack.enter_context(Commits(session, undone=self._undone))
            # A scoped session is used after the block too.
            stack.callback(session.rollback if isinstance(self._sessions, scoped_session) else session.close)
            binding.begin()
            yield session
            commits.last(
                binding.end, transaction.close, later=block.after_commit if isinstance(block, InStep) else None
            )

    @asynccontextmanager
    async def _async(self) -> AsyncIterator[AsyncSession]:
        from sqlalchemy.ext.asyncio import async_scoped_session

        session = (self._sessions or _usual("sqlmodel.ext.asyncio.session", "sqlalchemy.ext.asyncio").AsyncSession)()
        self._check_fresh(session.sync_session)
        async with AsyncExitStack() as transaction, AsyncExitStack() as stack:
            conn = await transaction.enter_async_context(block := self._job.transaction())
            binding = self._binding(session, conn, async_scoped_session)
            stack.push_async_callback(session.run_sync, lambda _: binding.close())
            commits = stack.enter_context(Commits(session.sync_session, undone=self._undone))
            stack.push_async_callback(
                session.rollback if isinstance(self._sessions, async_scoped_session) else session.close
            )
            await session.run_sync(lambda _: binding.begin())
            yield session
            later = partial(_in_greenlet, block, session) if isinstance(block, InStep) else None
            await session.run_sync(
                lambda _: commits.last(binding.end, lambda: await_only(transaction.aclose()), later=later)
            )

    def _binding(self, session: object, conn: object, scoped: type[Any]) -> Binding:
        scope = self._sessions.registry if isinstance(self._sessions, scoped) else None
        return Binding(self._job, session, conn, scope=scope, read_committed=self._read_committed)

    def _check_fresh(self, session: Session) -> None:
        if session.in_transaction():
            raise NotExactlyOnce(
                self._job.id,
                "the session is in a transaction of its own already, which cannot become the job's",
                "Use the session only inside of job_session, or call commit() or rollback() just before it",
            )


def _in_greenlet(block: InStep, session: AsyncSession, tell: Callable[[], None]) -> None:
    if (at_once := block.after_commit(lambda: session.run_sync(lambda _: tell()))) is not None:
        await_only(at_once)


def _usual(of_sqlmodel: str, of_sqlalchemy: str) -> Any:
    """The module with the class of sessions that the program uses. Those of SQLModel only add `exec`."""
    return import_module(of_sqlmodel if "sqlmodel" in sys.modules else of_sqlalchemy)
