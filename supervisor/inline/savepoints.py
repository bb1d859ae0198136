"""Makes a handler's transaction on the caller's connection end like one in a worker, although it is a savepoint.

    savepoint --> note the session --> the handler's block --> what a commit does --> release
                                                                    '--> its error undoes the block, and is raised

Always true: a statement that would end the caller's transaction is refused before it is sent.

Elsewhere: the statements (db/queries/commits.py); lending the connection (job_services.py).
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Final

from supervisor.adapters.psycopg import (
    PsycopgAdapter,
    PsycopgAsyncAdapter,
    async_transaction,
    is_idle,
    lent,
    own_session,
    setting_now,
    takes_statements,
)
from supervisor.adapters.watching import watched
from supervisor.adapters.writes import ends_transaction, text_of
from supervisor.db.queries import commits as commits_sql

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation, Statement
    from supervisor.db.queries.commits import BeforeBlock

_CUSTOM_SETTING: Final = re.compile(
    r"""(?:\bset\s+(?:local\s+|session\s+)?"?|')([a-z_]\w*(?:\.[a-z_]\w*)+)["'\s=]""", re.IGNORECASE
)
_SETS: Final = re.compile(r"\bset_config\b|\bset\s+(local|session|\S+\.)", re.IGNORECASE)


class Savepoints:
    """The transactions of handlers on one connection. Outside of a transaction of the caller they are real ones.

    Attributes:
        refused: The last error that a commit would have raised.
    """

    def __init__(self) -> None:
        self.refused: Exception | None = None
        self._of_functions: set[str] | None = None
        self._settings: dict[str, str] | None = None  # of the open block
        self._names_locks = False  # whether a statement of it has named an advisory lock of the session

    @contextmanager
    def block(self, conn: Any) -> Iterator[None]:
        """Surround a transaction on the sync psycopg connection *conn*."""
        adapter, real, before = PsycopgAdapter(conn), is_idle(conn), None
        try:
            with conn.transaction():
                before = adapter.run(self._begin())
                if not real:
                    with self._open(conn, before):
                        yield
                    adapter.run(self._end(before))
            if real:
                with self._open(conn, before):
                    yield
        finally:
            if before is not None and (real or self._names_locks) and takes_statements(conn):
                with conn.transaction():
                    adapter.run(self._reset(before, own_session(conn) if real else None))

    @asynccontextmanager
    async def async_block(self, conn: Any) -> AsyncIterator[None]:
        """Do what `block` does, on an async connection."""
        adapter, real, before = PsycopgAsyncAdapter(conn), is_idle(conn), None
        try:
            async with async_transaction(conn):
                before = await adapter.run(self._begin())
                if not real:
                    with self._open(conn, before):
                        yield
                    await adapter.run(self._end(before))
            if real:
                with self._open(conn, before):
                    yield
        finally:
            if before is not None and (real or self._names_locks) and takes_statements(conn):
                async with async_transaction(conn):
                    await adapter.run(self._reset(before, own_session(conn) if real else None))

    @contextmanager
    def for_handler(self, conn: Any, *, is_async: bool) -> Iterator[Any]:
        """Yield a new connection object on the session of *conn*, with psycopg's defaults as in a worker.

        So the loaders and factories of the caller, such as Django's, and those of the handler do not meet.
        """
        session = conn.pgconn
        if session.pipeline_status:  # only the object that has begun a pipeline can use it
            yield conn
            return
        notified = session.notify_handler
        with (
            lent(conn, is_async=not is_async) as between,  # only a change of the class makes a new object
            lent(between, is_async=is_async) as own,
            nullcontext() if self._settings is None else refusing_ends(own, self._settings),
            watched(own, self._look_for_locks),
        ):
            session.notify_handler = notified  # the caller may be listening
            yield own

    @contextmanager
    def _open(self, conn: Any, before: BeforeBlock) -> Iterator[None]:
        self._settings = before.settings
        try:
            with refusing_ends(conn, before.settings):
                yield
        finally:
            self._settings = None

    def _look_for_locks(self, conn: Any, statement: Any, _: Any) -> None:
        self._names_locks = self._names_locks or "advisory_lock" in text_of(statement, conn).lower()

    def _reset(self, before: BeforeBlock, if_real: Statement | None) -> Operation[None]:
        if if_real is not None:
            yield from commits_sql.after_commit(before, if_real)
        if self._names_locks:
            yield from commits_sql.unlock(before)

    def _begin(self) -> Operation[BeforeBlock]:
        self._names_locks = False
        if self._of_functions is None:
            self._of_functions = {name for text in (yield from commits_sql.setters()) for name in _named(text)}
        return (yield from commits_sql.note(self._of_functions))

    def _end(self, before: BeforeBlock) -> Operation[None]:
        try:
            yield from commits_sql.as_at_commit(before)
        except Exception as error:
            self.refused = error
            raise


@contextmanager
def refusing_ends(conn: Any, settings: dict[str, str] | None = None) -> Iterator[None]:
    """Let the cursors of the psycopg connection *conn* refuse COMMIT and ROLLBACK.

    Args:
        settings: Gets the value that each custom setting has before a statement sets it.
    """

    def check(_: Any, statement: Any, params: Any) -> None:
        text = text_of(statement, conn)
        if ends_transaction(text):
            raise RuntimeError(
                "a statement with COMMIT or ROLLBACK was not sent: it would end the transaction in which the whole job "
                "runs here. In a worker it would end the job's transaction too early. Remove it: the end of a block "
                "commits, and an error rolls back"
            )
        if settings is not None and _SETS.search(text):
            for name in _named(f"{text} {params!r}") - settings.keys():
                settings[name] = setting_now(conn, name)

    with watched(conn, check):
        yield


def _named(text: str) -> set[str]:
    """The words in *text* that may be names of custom settings."""
    return {name.lower() for name in _CUSTOM_SETTING.findall(text)}
