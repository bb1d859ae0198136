"""The connections that the pools lend to handlers. They add at most two round trips to a handler's transaction:

    begin_loan      begin, and check that the server accepts writes
    commit_after    the worker's final statement, the commit, and the reset of the session. If the statement fails,
                    nothing is committed

If another handler is waiting for the connection, the start of its loan may be sent together with the commit. If a loan
ends without `commit_after`, it releases only what would block others, and the next `begin_loan` resets the rest.

Always true: a loan begins with the connection as it was opened: the same settings, role, adapters, and row and cursor
factories, and no temporary tables, cursors, advisory locks, LISTEN or PREPARE. During the loan, `commit()`,
`rollback()` and their SQL statements are rejected. The handler's connection object sends nothing after its loan.
With SUPERVISOR_POOLER_CLEANUP off, a pooler's session is neither read nor reset: the handlers must keep it clean.

Elsewhere: the pools (handler_pools.py); the statements (session_state.py, service/worker/services/transactions.py).
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Generator, Mapping, Sequence, Sized
from functools import partial
from typing import Any, Final, Self

import psycopg
from psycopg import AsyncConnection, Connection, IsolationLevel, pq
from psycopg.generators import execute, fetch_many

from supervisor.core.adapters.psycopg import raise_first_error
from supervisor.core.db.connections import session_state
from supervisor.core.db.connections.link import set_up_session, set_up_session_sync
from supervisor.core.db.connections.server_choice import AsyncServerConnection, ServerConnection
from supervisor.core.db.connections.service_connection import PreparedStatement, shut_down_socket, wait_or_close
from supervisor.core.patches import connection_twin, statement_hook
from supervisor.core.patches.sql_text import custom_settings, ends_transaction, text_of
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable

_BEGIN_STATEMENTS: Final = ("begin isolation level read committed", "show transaction_read_only")
_BEGIN: Final = "; ".join(_BEGIN_STATEMENTS)
_WRITE_TAGS: Final = ("INSERT", "UPDATE", "DELETE", "MERGE ")
_FACTORIES: Final = ("row_factory", "cursor_factory", "server_cursor_factory")
_HAS_PIPELINE: Final = psycopg.capabilities.has_pipeline()
_ACTIVE: Final = pq.TransactionStatus.ACTIVE
_IDLE: Final = pq.TransactionStatus.IDLE
_IN_TRANSACTION: Final = pq.TransactionStatus.INTRANS
_NOT_PERMITTED: Final = b"42501"
_FAILED: Final = pq.ExecStatus.FATAL_ERROR
# A pooler cannot reassign a session between a commit and a `begin` that is sent with it. Its other clients, including
# our own claims and lease renewals, get their turn at the first commit after this time.
_KEEP_POOLED_SESSION_S: Final = 0.1

_HOW_IT_ENDS: Final = (
    "the transaction commits when its block ends, and rolls back on an exception or psycopg.Rollback()"
)

_log = logging.getLogger("psycopg")
_log_throttle = LogThrottle(60.0)

_Results = list[pq.abc.PGresult]


class _LoanMixin:
    """What the async and the sync connection have in common."""

    pgconn: pq.abc.PGconn
    info: Any
    prepare_threshold: Any
    row_factory: Any
    cursor_factory: Any
    server_cursor_factory: Any
    watchers: list[statement_hook.Watcher]
    _on_loan = False
    _owner_id = 0  # the id of the pool's object, from the first loan on
    _borrower_id = 0  # the id of the handler's object, while it may send statements
    _is_dirty = False  # whether the session may still have state from a handler
    _is_reset = False  # whether the session has been reset since the last loan
    _keep_session_until = 0.0  # behind a pooler: until when a commit may begin the next loan
    waiters: Sized = ()
    """The handlers that wait for a connection of this one's pool."""
    begun_ahead = False
    """Whether the next loan's transaction is already open. If so, the connection must be lent at once, or roll back."""
    has_just_written = False
    """Whether the server's last reply was that to a write. This saves reading `pg_locks`, which is slow."""

    def _snapshot_gen(self, schema: str, *, pooler_cleanup: bool) -> Generator[Any, Any]:
        """Record the initial state of the connection, which each loan restores."""
        self._is_pooled = self.prepare_threshold is None
        self._skips_cleanup = self._is_pooled and not pooler_cleanup
        self._factories = [getattr(self, name) for name in _FACTORIES]
        self._threshold = self.prepare_threshold
        self._twins = connection_twin.ConnectionCloner(self) if connection_twin.patch.on else None
        self._reads_sql = statement_hook.patch.on
        self._schema = schema
        self._before_commit: tuple[str, ...] = ()
        self._resets: dict[str, str] = {}  # by schema
        if self._skips_cleanup:
            return
        [sources] = yield from self._query_gen(session_state.setter_sources_query(always=self._is_pooled))
        self._custom = {name for source in self._column(sources, 0) for name in custom_settings(source)}
        if self._is_pooled:
            self._before_commit = (session_state.before_commit(schema),)
            # Use a separate transaction, because the handler may need SET TRANSACTION as its first statement.
            self._begin_sql = "; ".join(
                ["begin", session_state.pooled_settings(self._custom, schema), "commit", _BEGIN]
            )
        else:
            self._initial_settings = self._settings(*(yield from self._query_gen(session_state.settings(self._custom))))
            resets = [*session_state.reset(self._initial_settings, self._custom), *session_state.DISCARD]
            # Reset in a separate transaction, so that a handler's rollback cannot bring the old settings back.
            self._begin_sql = "; ".join(["begin", *resets, "commit", _BEGIN])

    def _settings(self, result: pq.abc.PGresult) -> dict[str, str]:
        return dict(zip(self._column(result, 0), self._column(result, 1), strict=True))

    def _lend(self) -> Self:
        """Return the object for the handler."""
        handler_conn: Self = self if self._twins is None else self._twins.of(self)
        self.row_factory, self.cursor_factory, self.server_cursor_factory = self._factories
        self.prepare_threshold = self._threshold
        self.watchers = [self._check]
        self._on_loan = self._is_dirty = True
        self._is_reset = self.begun_ahead = self.has_just_written = False
        self._owner_id, self._borrower_id = id(self), id(handler_conn)
        return handler_conn

    def _check(self, statement: Any, _: object) -> None:
        if statement is not None and ends_transaction(text_of(statement, self)):
            raise psycopg.ProgrammingError(
                "a statement with COMMIT or ROLLBACK was not sent. It is forbidden in the transaction of a job: "
                f"{_HOW_IT_ENDS}. To continue after an error, wrap the statement that may fail in conn.transaction()"
            )

    @property
    def _is_returned(self) -> bool:
        """Whether this is the object of a handler whose loan is over."""
        return self._owner_id != 0 and id(self) not in (self._owner_id, self._borrower_id)

    def wait(self, gen: Any, *args: Any, of_cursor: bool = True, **kwargs: Any) -> Any:
        """Guard psycopg's `wait`, through which everything is sent, against use outside the loan's transaction.

        Args:
            of_cursor: Whether *gen* may send a statement of the handler, which the watchers have to read.
        """
        if self._is_returned:
            raise psycopg.ProgrammingError(
                "the connection of a job's transaction was used after the end of its block, and nothing was sent: "
                "other jobs use it now. Move the statement into the block, or open a connection of your own"
            )
        if self._on_loan:
            self.has_just_written = False
            if self.pgconn.transaction_status == _IDLE:
                raise psycopg.ProgrammingError(
                    f"COMMIT or ROLLBACK in SQL has ended the transaction of a job early. Remove it: {_HOW_IT_ENDS}"
                )
            gen = statement_hook.call_watchers(self.watchers, gen, reads=of_cursor and self._reads_sql)
        return super().wait(gen, *args, **kwargs)  # type: ignore[misc]

    def __del__(self, *args: Any, **kwargs: Any) -> None:
        if self._owner_id in (0, id(self)):  # the driver warns of a connection that is left open
            super().__del__()  # type: ignore[misc]

    def _send_gen(self, *statements: str) -> Generator[Any, Any, _Results]:
        self.pgconn.send_query("; ".join(statements).encode())
        results: _Results = yield from execute(self.pgconn)
        return results

    def _query_gen(self, *statements: str) -> Generator[Any, Any, _Results]:
        results = yield from self._send_gen(*statements)
        raise_first_error(self, results)
        return results

    def _column(self, result: pq.abc.PGresult, column: int) -> list[str]:
        return [bytes(result.get_value(row, column) or b"").decode() for row in range(result.ntuples)]

    def _begin_loan_gen(self) -> Generator[Any, Any]:
        if self._skips_cleanup:
            results = yield from self._query_gen(_BEGIN)
            self._keep_session_until = time.monotonic() + _KEEP_POOLED_SESSION_S
        elif self._is_pooled:
            results = yield from self._query_gen(self._begin_sql)
            self._initial_settings = self._settings(results[1])
        else:
            results = yield from self._query_gen(_BEGIN if self._is_reset else self._begin_sql)
        if not _accepts_writes(results):
            raise DatabaseUnavailable("the server no longer accepts writes", unsure=False)

    def _undo_begin_gen(self) -> Generator[Any, Any]:
        yield from self._query_gen("rollback")

    def _cleanup(self) -> list[str]:
        """Return the cleanup statements. They share the commit's round trip, as a pooler then reassigns the session."""
        if self._skips_cleanup:
            return []
        if self._is_pooled:
            return session_state.restore_pooled(self._initial_settings, self._schema)
        return [*session_state.RELEASE_LOCKS]

    def _verify_cleanup(self, results: _Results) -> None:
        """Check the results of the `_cleanup` statements. If one failed, close the connection to clean up instead."""
        self._is_dirty = False
        if not (results or self._skips_cleanup) or _FAILED in [result.status for result in results]:
            _warn_if_not_permitted(results)
            self.pgconn.finish()
        elif not self._is_pooled and results[0].get_value(0, 0) == b"t":
            self._threshold = None  # prepared plans may not fit a later temporary table

    def _commit_after_gen(
        self, last: PreparedStatement, parameters: Mapping[str, object], schema: str
    ) -> Generator[Any, Any, int]:
        session = self.pgconn
        if session.pipeline_status or connection_twin.open_blocks(self):
            raise psycopg.ProgrammingError("the transaction cannot end: a savepoint or a pipeline in it is still open")
        self._borrower_id = 0  # a handler's task that is waiting for the lock must not send in the next loan
        is_open = session.transaction_status == _IN_TRANSACTION
        resets = is_open and not self._is_pooled
        keeps_session = is_open and self._skips_cleanup and time.monotonic() < self._keep_session_until
        begins_next = (resets or keeps_session) and bool(self.waiters)
        following: tuple[str, ...]
        if resets:
            if schema not in self._resets:
                self._resets[schema] = session_state.reset_function_call(self._initial_settings, self._custom, schema)
            # The reset follows the commit, at which deferred triggers may still read and change the session.
            following = ("commit and chain", self._resets[schema], "commit")
        else:
            following = (*self._before_commit, "commit", *self._cleanup())
        if begins_next:
            following += _BEGIN_STATEMENTS
        critical_count = 3 if self._before_commit else 2  # the statements up to the commit
        if last.parameters:
            results = yield from self._pipeline_send_gen(last, parameters, following, critical_count)
        else:
            session.send_query(b"%s; %s" % (last.text, "; ".join(following).encode()))
            results = yield from execute(session)
        raise_first_error(self, results[:critical_count])
        self._verify_cleanup(results[critical_count:])
        self._is_reset = resets
        if begins_next and _accepts_writes(results):
            self.begun_ahead = True
        elif begins_next:
            session.finish()
        return results[0].ntuples

    def _pipeline_send_gen(
        self, last: PreparedStatement, parameters: Mapping[str, object], following: Sequence[str], critical_count: int
    ) -> Generator[Any, Any, _Results]:
        """Send *last* and, unless it fails, the statements *following*. Return one result for each statement."""
        session, encoding = self.pgconn, self.info.encoding
        values = [
            None if (value := parameters[name]) is None else str(value).encode(encoding) for name in last.parameters
        ]
        results: _Results = []
        if not _HAS_PIPELINE or session.transaction_status != _IN_TRANSACTION:
            session.send_query_params(last.text, values)
            results += yield from execute(session)
            raise_first_error(self, results)
            return results + (yield from self._send_gen(*following))
        # Do not prepare the statement: psycopg deallocates all prepared statements after a rollback.
        session.enter_pipeline_mode()
        session.send_query_params(last.text, values)
        for text in following:
            session.send_query_params(text.encode(), None)
        session.pipeline_sync()
        try:
            results += yield from execute(session)
            for _ in (*following, "sync"):
                results += yield from fetch_many(session)
            session.exit_pipeline_mode()
        finally:
            raise_first_error(self, results[:critical_count])  # it says why the server has closed the connection
        return results[:-1]

    def _end_loan_gen(self, command: str) -> Generator[Any, Any]:
        commits = command == "commit" and self.pgconn.transaction_status == _IN_TRANSACTION
        before_commit = self._before_commit if commits else ()
        results = yield from self._send_gen(*before_commit, command, *self._cleanup())
        critical_count = 2 if before_commit else 1
        raise_first_error(self, results[:critical_count])
        self._verify_cleanup(results[critical_count:])

    def _end_steps(self, *, commit: bool) -> list[Callable[[], Any]]:
        """End the loan. Return the functions to call in order, whose results an async connection must await."""
        self._on_loan, self._borrower_id = False, 0
        conn: Any = self
        if not self._is_dirty or self.pgconn.status != pq.ConnStatus.OK:
            return []
        command = "commit" if commit else "rollback"
        if self._is_pooled and not connection_twin.open_blocks(self):
            return [partial(conn._run, self._end_loan_gen(command))]
        # Go through psycopg, which must know about a rollback to keep track of its prepared statements.
        return [getattr(conn, command), partial(conn._run, self._end_loan_gen("select"))]

    def _failed_to_end(self, error: psycopg.Error, *, commit: bool) -> None:
        """Raise the error of a failed commit. Only log a failed rollback, which would mask the original error."""
        if commit:
            raise error
        _log.warning("error ignored in rollback on %s: %s", self, error)

    def _check_not_lent(self, method: str) -> None:
        if self._on_loan and not self._is_returned:
            raise psycopg.ProgrammingError(f"Explicit {method}() forbidden in the transaction of a job: {_HOW_IT_ENDS}")

    @property
    def is_reusable(self) -> bool:
        """Whether the connection appears healthy and has no state left from a handler."""
        is_idle = self.pgconn.transaction_status == _IDLE and not self.pgconn.pipeline_status
        return self.begun_ahead or (is_idle and not self._is_dirty)


class AsyncLentConnection(_LoanMixin, AsyncServerConnection):
    """The connection class that async handlers receive."""

    async def configure(self, schema: str, *, pooler_cleanup: bool = True) -> None:
        """Set up a new connection."""
        self._io_lock = getattr(self, "lock", None) or asyncio.Lock()  # psycopg does not document its lock
        await self.set_autocommit(True)
        await set_up_session(self, "0", for_service=False)
        await self._run(self._snapshot_gen(schema, pooler_cleanup=pooler_cleanup))
        await self.set_autocommit(False)
        await self.set_isolation_level(IsolationLevel.READ_COMMITTED)

    async def _run(self, gen: Generator[Any, Any]) -> None:
        async with self._io_lock:
            await wait_or_close(self, gen)

    async def begin_loan(self, timeout_s: float) -> Self:
        """Begin a handler's transaction, and return the handler's connection object.

        If this is cancelled, or takes longer than *timeout_s*, the connection is closed.

        Raises:
            psycopg.Error, DatabaseUnavailable: The connection is no longer usable.
        """
        if not self.begun_ahead:
            timer = asyncio.get_running_loop().call_later(timeout_s, shut_down_socket, self)
            try:
                await self._run(self._begin_loan_gen())
            finally:
                timer.cancel()
        return self._lend()

    async def roll_back_unused(self, timeout_s: float) -> None:
        """Roll back the transaction that was begun ahead for a loan. Raises like `begin_loan`."""
        self.begun_ahead = False
        timer = asyncio.get_running_loop().call_later(timeout_s, shut_down_socket, self)
        try:
            await self._run(self._undo_begin_gen())
        finally:
            timer.cancel()

    async def execute(self, *args: Any, **kwargs: Any) -> Any:
        """Execute a statement, and note whether the server says that it was a write."""
        cursor = await super().execute(*args, **kwargs)
        self.has_just_written = (cursor.statusmessage or "")[:6] in _WRITE_TAGS
        return cursor

    async def commit_after(self, last: PreparedStatement, parameters: Mapping[str, object], schema: str) -> int:
        """Run *last*, commit unless it fails, and count its rows. Parameters are as in `ServiceConnection.fetch`."""
        async with self._io_lock:
            count: int = await self.wait(self._commit_after_gen(last, parameters, schema), of_cursor=False)
        return count

    async def end_loan(self, *, commit: bool) -> None:
        """End the transaction, unless `commit_after` has."""
        try:
            for end in self._end_steps(commit=commit):
                await end()
        except psycopg.Error as error:
            self._failed_to_end(error, commit=commit)

    async def commit(self) -> None:
        """Commit, unless a handler calls this."""
        self._check_not_lent("commit")
        await AsyncConnection.commit(self)

    async def rollback(self) -> None:
        """Roll back, unless a handler calls this."""
        self._check_not_lent("rollback")
        await AsyncConnection.rollback(self)

    async def close(self) -> None:
        """Close it, unless a handler calls this after its loan."""
        if not self._is_returned:
            await super().close()


class LentConnection(_LoanMixin, ServerConnection):
    """The sync form of `AsyncLentConnection`."""

    def configure(self, schema: str, *, pooler_cleanup: bool = True) -> None:
        self._io_lock = getattr(self, "lock", None) or threading.Lock()
        self.autocommit = True
        set_up_session_sync(self, "0", for_service=False)
        self._run(self._snapshot_gen(schema, pooler_cleanup=pooler_cleanup))
        self.autocommit = False
        self.isolation_level = IsolationLevel.READ_COMMITTED

    def _run(self, gen: Generator[Any, Any]) -> None:
        with self._io_lock:
            self.wait(gen)

    def begin_loan(self) -> Self:
        """Begin a handler's transaction, and return its connection. Another thread may call `shut_down_socket`."""
        if self.pgconn.transaction_status == _ACTIVE:
            self._run(self._await_rollback_gen())
        if not self.begun_ahead:
            self._run(self._begin_loan_gen())
        return self._lend()

    def send_rollback(self) -> bool:
        """Roll back the transaction that was begun ahead, without waiting. Return whether that could be sent."""
        self.begun_ahead = False
        try:
            self.pgconn.send_query(b"rollback")
            return self.pgconn.flush() == 0
        except psycopg.OperationalError:
            return False

    def _await_rollback_gen(self) -> Generator[Any, Any]:
        raise_first_error(self, (yield from fetch_many(self.pgconn)))

    def execute(self, *args: Any, **kwargs: Any) -> Any:
        cursor = super().execute(*args, **kwargs)
        self.has_just_written = (cursor.statusmessage or "")[:6] in _WRITE_TAGS
        return cursor

    def commit_after(self, last: PreparedStatement, parameters: Mapping[str, object], schema: str) -> int:
        with self._io_lock:
            count: int = self.wait(self._commit_after_gen(last, parameters, schema), of_cursor=False)
        return count

    def end_loan(self, *, commit: bool) -> None:
        try:
            for end in self._end_steps(commit=commit):
                end()
        except psycopg.Error as error:
            self._failed_to_end(error, commit=commit)

    def commit(self) -> None:
        self._check_not_lent("commit")
        Connection.commit(self)

    def rollback(self) -> None:
        self._check_not_lent("rollback")
        Connection.rollback(self)

    def close(self) -> None:
        if not self._is_returned:
            super().close()


def _warn_if_not_permitted(results: _Results) -> None:
    """Explain a failed reset that will repeat, since a new connection for each job is slow."""
    for result in results:
        if result.error_field(pq.DiagnosticField.SQLSTATE) == _NOT_PERMITTED:
            _log_throttle.emit(
                get_logger("worker").warning,
                "pool.reset_failed",
                reason=(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or b"").decode(errors="replace"),
                did="committed the job's transaction, and replaced its connection",
                remedy="use SET LOCAL ROLE instead of SET ROLE in handlers, or let the role execute reset_session()",
            )


def _accepts_writes(results: _Results) -> bool:
    return results[-1].status == pq.ExecStatus.TUPLES_OK and results[-1].get_value(0, 0) == b"off"


def is_rollback(error: BaseException) -> bool:
    """Whether *error* is a `psycopg.Rollback` of the whole transaction, after which the handler continues."""
    return isinstance(error, psycopg.Rollback) and error.transaction is None
