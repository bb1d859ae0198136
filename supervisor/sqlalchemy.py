"""Sessions of SQLAlchemy in handlers: what a session writes commits together with the end of its job.

    job.transaction() --connection--> a dialect that neither commits nor closes it --> session

The transaction belongs to `job.transaction()`, which ends it. So `commit` and `rollback` of a session end a savepoint
inside that transaction, and code that calls them works as it does elsewhere.

Always true: no connection is opened here, and a borrowed one is returned unchanged.

Elsewhere: enqueueing on a session (adapters/sqlalchemy.py); the transaction (worker/transactions.py).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import cache
from types import TracebackType
from typing import Any, Final, TypeVar, overload

from sqlalchemy import Engine, create_engine
from sqlalchemy.dialects import registry
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg, PGDialectAsync_psycopg
from sqlalchemy.engine import URL
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy.pool import NullPool

from supervisor.model.job import Job

__all__ = ["JobSession", "job_session"]

S = TypeVar("S", bound=Session)
A = TypeVar("A", bound=AsyncSession)
Ending = tuple[type[BaseException] | None, BaseException | None, TracebackType | None]

_NAME: Final = "postgresql.supervisor_job"
_lent: ContextVar[Any] = ContextVar("supervisor_sqlalchemy_connection")


@overload
def job_session(job: Job) -> JobSession: ...
@overload
def job_session(job: Job, sessions: sessionmaker[S]) -> AbstractContextManager[S]: ...
@overload
def job_session(job: Job, sessions: async_sessionmaker[A]) -> AbstractAsyncContextManager[A]: ...
def job_session(job: Job, sessions: Any = None) -> Any:
    """A session whose writes commit together with the end of *job*, or not at all.

    ``async with job_session(job) as session`` in an async handler, ``with`` in a plain one. It needs no engine.

    Args:
        sessions: Your `sessionmaker` or `async_sessionmaker`, for its class and options. None: a session of SQLAlchemy.
    """
    return JobSession(job, sessions)


class JobSession:
    """What `job_session` returns: `with` gives a Session, `async with` an AsyncSession."""

    def __init__(self, job: Job, sessions: Callable[..., Any] | None) -> None:
        self._job = job
        self._sessions = sessions
        self._block: Any = None

    def __enter__(self) -> Session:
        self._block = _plain(self._job, self._sessions or Session)
        session: Session = self._block.__enter__()
        return session

    def __exit__(self, *ending: *Ending) -> bool | None:
        return bool(self._block.__exit__(*ending))

    async def __aenter__(self) -> AsyncSession:
        self._block = _async(self._job, self._sessions or AsyncSession)
        session: AsyncSession = await self._block.__aenter__()
        return session

    async def __aexit__(self, *ending: *Ending) -> bool | None:
        return bool(await self._block.__aexit__(*ending))


@contextmanager
def _plain(job: Job, sessions: Callable[..., Session]) -> Iterator[Session]:
    with job.transaction() as conn:
        _lent.set(conn)
        # The outer `begin` is what makes the transactions of the session savepoints.
        with (
            _engine().connect() as connection,
            connection.begin(),
            sessions(bind=connection, join_transaction_mode="create_savepoint") as session,
        ):
            yield session
            session.commit()


@asynccontextmanager
async def _async(job: Job, sessions: Callable[..., AsyncSession]) -> AsyncIterator[AsyncSession]:
    async with job.transaction() as conn:
        _lent.set(conn)
        async with (
            _async_engine().connect() as connection,
            connection.begin(),
            sessions(bind=connection, join_transaction_mode="create_savepoint") as session,
        ):
            yield session
            await session.commit()


class _LeavesOpen:
    """The part of a dialect that would end the transaction or the connection. Both belong to the job."""

    def on_connect(self) -> None:
        """Add nothing to the connection: it is lent again and again."""

    def do_commit(self, dbapi_connection: Any) -> None:
        """Do nothing."""

    def do_rollback(self, dbapi_connection: Any) -> None:
        """Do nothing."""

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Do nothing."""

    def do_close(self, dbapi_connection: Any) -> None:
        """Do nothing."""


class AsyncDialect(_LeavesOpen, PGDialectAsync_psycopg):
    """The dialect of `async with job_session(...)`."""

    supports_statement_cache = True


class Dialect(_LeavesOpen, PGDialect_psycopg):
    """The dialect of `with job_session(...)`."""

    supports_statement_cache = True

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[AsyncDialect]:
        """The class for an async engine."""
        return AsyncDialect


registry.register(_NAME, __name__, Dialect.__name__)


@cache
def _engine() -> Engine:
    return create_engine(f"{_NAME.replace('.', '+')}://", creator=_lent.get, poolclass=NullPool)


@cache
def _async_engine() -> AsyncEngine:
    async def lend() -> Any:
        return _lent.get()

    return create_async_engine(f"{_NAME.replace('.', '+')}://", async_creator=lend, poolclass=NullPool)
