"""Makes a handler's transaction on the caller's connection end like one in a worker, although it is a savepoint.

    savepoint --> note the session --> the handler's block --> what a commit does --> release
                                                                    '--> its error undoes the block, and is raised

Always true: a statement that would end the caller's transaction is refused before it is sent.

Elsewhere: the statements (core/db/queries/commits.py); lending the connection (job_services.py); warnings about what a
block leaves behind (session_check.py).
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from functools import lru_cache
from typing import Any

from supervisor.core.adapters.operation import Operation, Statement
from supervisor.core.adapters.psycopg import (
    PsycopgAdapter,
    PsycopgAsyncAdapter,
    accepts_statements,
    as_sync_or_async,
    async_transaction,
    direct_connection_query_for,
    is_idle,
    read_missing_settings,
)
from supervisor.core.db.queries import commits as commits_sql
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.db.queries.block_writes import BlockWrites
from supervisor.core.db.queries.commits import SessionSnapshot
from supervisor.core.patches.sql_text import custom_settings, ends_transaction, text_of
from supervisor.core.patches.statement_hook import StatementGenerator, watching_statements
from supervisor.service.inline.session_check import SessionCheck, is_cleanup_off


class Savepoints:
    """The transactions of handlers on one connection. Outside of a transaction of the caller they are real ones.

    Attributes:
        commit_error: The last error that a commit would have raised.
        check: Notes what the blocks leave in the session. None unless SUPERVISOR_POOLER_CLEANUP is off.
    """

    def __init__(self) -> None:
        self.commit_error: Exception | None = None
        self.check = SessionCheck() if is_cleanup_off() else None
        self._function_settings: set[str] | None = None
        self._settings: dict[str, str] | None = None  # of the open block
        self._writes: BlockWrites | None = None  # of the open block, if it is a savepoint

    @contextmanager
    def block(self, conn: Any) -> Iterator[None]:
        """Surround a transaction on the sync psycopg connection *conn*."""
        adapter = PsycopgAdapter(conn)
        is_top_level = is_idle(conn)
        snapshot = None
        try:
            with conn.transaction():
                snapshot = adapter.run(self._begin(is_savepoint=not is_top_level))
                if not is_top_level:
                    with self._open(conn, snapshot):
                        yield
                    adapter.run(self._end(snapshot))
            if is_top_level:
                with self._open(conn, snapshot):
                    yield
        finally:
            if snapshot is not None and accepts_statements(conn):
                with conn.transaction():
                    adapter.run(self._reset(snapshot, direct_connection_query_for(conn) if is_top_level else None))

    @asynccontextmanager
    async def async_block(self, conn: Any) -> AsyncIterator[None]:
        """Do what `block` does, on an async connection."""
        adapter = PsycopgAsyncAdapter(conn)
        is_top_level = is_idle(conn)
        snapshot = None
        try:
            async with async_transaction(conn):
                snapshot = await adapter.run(self._begin(is_savepoint=not is_top_level))
                if not is_top_level:
                    with self._open(conn, snapshot):
                        yield
                    await adapter.run(self._end(snapshot))
            if is_top_level:
                with self._open(conn, snapshot):
                    yield
        finally:
            if snapshot is not None and accepts_statements(conn):
                async with async_transaction(conn):
                    await adapter.run(
                        self._reset(snapshot, direct_connection_query_for(conn) if is_top_level else None)
                    )

    @contextmanager
    def connection_for_handler(self, conn: Any, *, is_async: bool) -> Iterator[Any]:
        """Yield a new connection object on the session of *conn*, with psycopg's defaults as in a worker.

        So the loaders and factories of the caller, such as Django's, and those of the handler do not meet.
        """
        session = conn.pgconn
        if session.pipeline_status:  # only the object that has begun a pipeline can use it
            yield conn
            return
        notify_handler = session.notify_handler
        with (
            as_sync_or_async(
                conn, is_async=not is_async
            ) as intermediate,  # only a change of the class makes a new object
            as_sync_or_async(intermediate, is_async=is_async) as handler_conn,
            nullcontext() if self._settings is None else refusing_transaction_end(handler_conn, self._settings),
            self._watching(handler_conn),
        ):
            session.notify_handler = notify_handler  # the caller may be listening
            yield handler_conn

    @contextmanager
    def _open(self, conn: Any, snapshot: SessionSnapshot) -> Iterator[None]:
        self._settings = snapshot.settings
        try:
            with refusing_transaction_end(conn, snapshot.settings), self._watching(conn):
                yield
        finally:
            self._settings = self._writes = None

    @contextmanager
    def _watching(self, conn: Any) -> Iterator[None]:
        with (
            nullcontext() if self.check is None else self.check.watching(conn),
            nullcontext() if self._writes is None else self._writes.watching(conn),
        ):
            yield

    def has_written(self, schema: str) -> Operation[bool]:
        """Whether the open block has written."""
        return run_ends_sql.has_written(schema) if self._writes is None else self._writes.has_written()

    def writes_ignored(self) -> AbstractContextManager[None]:
        """Do not count the statements in this context as writes of the open block."""
        return nullcontext() if self._writes is None else self._writes.ignored()

    def _reset(self, snapshot: SessionSnapshot, session_statement: Statement | None) -> Operation[None]:
        if self.check is not None:
            yield from self.check.after_block()
        if session_statement is not None:
            yield from commits_sql.after_commit(snapshot, session_statement)
        if (yield from commits_sql.unlock(snapshot)) and self.check is not None:
            self.check.note_lock()

    def _begin(self, *, is_savepoint: bool) -> Operation[SessionSnapshot]:
        if self._function_settings is None:
            sources = yield from commits_sql.setter_function_sources()
            self._function_settings = {name for source in sources for name in _settings_in(source)}
        snapshot = yield from commits_sql.capture_session_state(self._function_settings)
        if self.check is not None:
            yield from self.check.before_block(snapshot.settings, is_savepoint=is_savepoint)
        if is_savepoint:
            self._writes = BlockWrites((yield from commits_sql.write_counts()))
        return snapshot

    def _end(self, snapshot: SessionSnapshot) -> Operation[None]:
        try:
            if self.check is not None:
                yield from self.check.before_release()
            yield from commits_sql.emulate_commit(snapshot)
        except Exception as error:
            self.commit_error = error
            raise


@lru_cache(4096)
def _settings_in(source: str) -> tuple[str, ...]:
    """The custom settings that a function sets. Each drain of a test suite meets the same functions."""
    return tuple(custom_settings(source))


@contextmanager
def refusing_transaction_end(conn: Any, settings: dict[str, str] | None = None) -> Iterator[None]:
    """Let the cursors of the psycopg connection *conn* refuse COMMIT and ROLLBACK.

    Args:
        settings: Gets the value that each custom setting has before a statement sets it.
    """

    def check(statement: Any, params: Any) -> StatementGenerator | None:
        text = "" if statement is None else text_of(statement, conn)
        if ends_transaction(text):
            raise RuntimeError(
                "a statement with COMMIT or ROLLBACK was not sent: it would end the transaction in which the whole job "
                "runs here. In a worker it would end the job's transaction too early. Remove it: the end of a block "
                "commits, and an error rolls back"
            )
        names = custom_settings(text, params)
        return read_missing_settings(conn, names, settings) if settings is not None and names else None

    with watching_statements(conn, check):
        yield
