"""Static types for the connections that users may pass, and for the functions that accept them.

They are protocols, so type checking does not need the libraries or their stubs. Each protocol lists members that only
one connection class has. At run time the adapters check the actual class.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Concatenate, Protocol, cast, overload

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from psycopg import AsyncConnection, Connection
    from psycopg_pool import AsyncConnectionPool, ConnectionPool


type SyncConn = Connection[Any]
type AsyncConn = AsyncConnection[Any]


class Psycopg2Connection(Protocol):
    """A connection of psycopg2."""

    @property
    def get_dsn_parameters(self) -> Any: ...
    @property
    def set_session(self) -> Any: ...


class DjangoConnection(Protocol):
    """`django.db.connection`, or one of `django.db.connections`."""

    @property
    def vendor(self) -> str: ...
    @property
    def in_atomic_block(self) -> bool: ...


class SqlAlchemyConnection(Protocol):
    """`sqlalchemy.Connection`."""

    @property
    def begin_twophase(self) -> Any: ...
    @property
    def exec_driver_sql(self) -> Any: ...
    @property
    def close(self) -> Callable[[], None]: ...  # its AsyncConnection has the other two as well


class SqlAlchemySession(Protocol):
    """`sqlalchemy.orm.Session`, or a `scoped_session`."""

    @property
    def bulk_save_objects(self) -> Any: ...
    @property
    def connection(self) -> Any: ...


class SqlAlchemyAsyncConnection(Protocol):
    """`sqlalchemy.ext.asyncio.AsyncConnection`."""

    @property
    def get_raw_connection(self) -> Any: ...
    @property
    def run_sync(self) -> Any: ...


class SqlAlchemyAsyncSession(Protocol):
    """`sqlalchemy.ext.asyncio.AsyncSession`, or an `async_scoped_session`."""

    @property
    def stream_scalars(self) -> Any: ...
    @property
    def identity_map(self) -> Any: ...


class AsyncpgConnection(Protocol):
    """`asyncpg.Connection`, or a connection from an asyncpg pool."""

    @property
    def is_in_transaction(self) -> Any: ...
    @property
    def copy_records_to_table(self) -> Any: ...


class SharedWaits(Protocol):
    """`supervisor.Results`."""

    @property
    def of(self) -> Any: ...
    @property
    def wait(self) -> Any: ...


type UserConn = SyncConn | Psycopg2Connection | DjangoConnection | SqlAlchemyConnection | SqlAlchemySession
"""Any supported synchronous connection. Functions also accept async psycopg, SQLAlchemy and asyncpg connections."""
type AsyncUserConn = AsyncConn | SqlAlchemyAsyncConnection | SqlAlchemyAsyncSession | AsyncpgConnection
type SyncSource = UserConn | ConnectionPool[Any]
type AsyncSource = AsyncUserConn | AsyncConnectionPool[Any] | str | SharedWaits


class SyncOrAsync[**P, T](Protocol):
    """A function that returns its result for a synchronous connection, and a coroutine for an async connection."""

    __name__: str
    __qualname__: str

    @overload
    def __call__(self, conn: UserConn, *args: P.args, **kwargs: P.kwargs) -> T: ...
    @overload
    def __call__(self, conn: AsyncUserConn, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, T]: ...


def sync_or_async[**P, T](function: Callable[Concatenate[Any, P], T | Coroutine[Any, Any, T]]) -> SyncOrAsync[P, T]:
    """Tell type checkers that the first parameter of *function*, `conn`, decides whether it returns a coroutine.

    The function is returned unchanged.
    """
    return cast("SyncOrAsync[P, T]", function)
