"""The connections that the pools lend to handlers. A transaction on one costs at most two round trips of the worker.

    begin_loan      undo what the last handler has set, begin, and learn whether the server accepts writes
    commit_after    a last statement of the worker, and the commit. If the statement fails, nothing is committed

If another handler waits for the connection, the start of its loan may travel with the commit.

Always true: a loan begins with the settings, the role, the adapters and the form of rows of a new connection, without
temporary tables and cursors. If a statement of it names an advisory lock of the session, or LISTEN, these end with it.
Behind a pooler the session is not that of the connection, so what it has stays.
While the loan lasts, `commit()` and `rollback()` are refused, as in a transaction block of the driver, and so are
these statements. Each handler gets an object of its own for the connection, which sends nothing after its loan.

Elsewhere: the pools (handler_pools.py); the last statements (worker/transactions.py).
"""

import asyncio
import logging
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, Self

import psycopg
from psycopg import AsyncConnection, Connection, IsolationLevel, pq
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.generators import execute, fetch_many, send
from psycopg.rows import tuple_row

from supervisor.adapters.watching import Check, show
from supervisor.adapters.writes import ends_transaction, text_of
from supervisor.db.connections.link import KNOWN_LIMITS, reset_of, set_up, set_up_sync
from supervisor.db.connections.server_choice import AsyncServerConnection, ServerConnection
from supervisor.db.connections.service_connection import Prepared, hang_up, wait_or_close
from supervisor.errors import DatabaseUnavailable

_BEGIN: Final = "begin isolation level read committed; show transaction_read_only"
_LET_GO: Final = b"select pg_advisory_unlock_all(); unlisten *"
_OF_SESSION: Final = re.compile(r"advisory_lock|\blisten\s|(?P<temporary>\btemp(orary)?\s|\bpg_temp\.)", re.IGNORECASE)
_HAS_PIPELINE: Final = psycopg.capabilities.has_pipeline()
_FAILED: Final = pq.ExecStatus.FATAL_ERROR
_IDLE: Final = pq.TransactionStatus.IDLE

_HOW_IT_ENDS: Final = "the end of its block commits, and an error or psycopg.Rollback() rolls back"

_log = logging.getLogger("psycopg")


def _check(conn: "_Loans", statement: Any, _: object) -> None:
    text = text_of(statement, conn)
    for found in _OF_SESSION.finditer(text):
        if found["temporary"]:  # a statement that was prepared for an earlier table of that name may not fit
            conn.prepare_threshold = None
        else:
            conn.must_let_go = True
    if ends_transaction(text):
        raise psycopg.ProgrammingError(
            f"a statement with COMMIT or ROLLBACK was not sent. It is forbidden in the transaction of a job: "
            f"{_HOW_IT_ENDS}. To go on after an error, put the statement that may fail into conn.transaction()"
        )


class _Loans:
    """What the async and the sync connection have in common."""

    pgconn: pq.abc.PGconn
    info: Any
    prepare_threshold: Any
    statement_checks: list[Check]
    _adapters: Any
    _notice_handlers: list[Any]
    _notify_handlers: list[Any]
    _on_loan = False
    _own = 0  # the id of the pool's object, from the first loan on
    _borrower = 0  # the id of the handler's object, while that may send
    _opening = _BEGIN.encode()
    _threshold: int | None = None
    is_wanted: Callable[[], bool] = bool
    """Says whether another handler waits for this connection."""
    must_let_go = False
    """Whether the session may hold what would block others after the loan."""
    begun_ahead = False
    """Whether the transaction of the next loan is open. Then it must be lent at once, or closed."""

    def _owns_session(self, limits: list[tuple[str]]) -> None:
        """Let each loan reset the session. The server knows the settings *limits*."""
        self._threshold = self.prepare_threshold
        # A transaction of its own: a rollback of the handler must not bring the old settings back.
        self._opening = f"begin; {reset_of(name for (name,) in limits)}; commit; {_BEGIN}".encode()

    def _lend(self) -> Self:
        """Return the object for the handler. It shares all attributes with this one."""
        self.statement_checks = [_check]
        self._adapters = None  # the driver copies its global ones at the next use
        self.prepare_threshold = self._threshold
        self._notice_handlers, self._notify_handlers = [], []
        self._on_loan, self.begun_ahead = True, False
        lent = object.__new__(type(self))
        lent.__dict__ = self.__dict__
        self._own, self._borrower = id(self), id(lent)
        return lent

    @property
    def _is_returned(self) -> bool:
        """Whether this is the object of a handler whose loan is over."""
        return self._own not in (0, id(self)) and self._borrower != id(self)

    def wait(self, gen: Any, *args: Any, **kwargs: Any) -> Any:
        """Run *gen* as the driver does, unless it would be outside of the transaction. All that is sent passes here."""
        if self._is_returned:
            raise psycopg.ProgrammingError(
                "the connection of a job's transaction was used after the end of its block, and nothing was sent: "
                "other jobs use it now. Move the statement into the block, or open a connection of your own"
            )
        if self._on_loan:
            if self.pgconn.transaction_status == _IDLE:  # the handler has used `pgconn`
                raise psycopg.ProgrammingError(
                    f"COMMIT or ROLLBACK in SQL has ended the transaction of a job early. Remove it: {_HOW_IT_ENDS}"
                )
            show(self, self.statement_checks, gen)
        return super().wait(gen, *args, **kwargs)  # type: ignore[misc]

    def __del__(self, *args: Any, **kwargs: Any) -> None:
        if self._own in (0, id(self)):  # the driver warns of a connection that is left open
            super().__del__()  # type: ignore[misc]

    def _beginning(self) -> PQGen[None]:
        self.pgconn.send_query(self._opening)
        results = yield from execute(self.pgconn)
        self._raise_first(results)
        if not _accepts_writes(results):
            raise DatabaseUnavailable("the server no longer accepts writes", unsure=False)

    def _committing(self, last: Prepared, parameters: Mapping[str, object]) -> PQGen[None]:
        session = self.pgconn
        if session.pipeline_status or getattr(self, "_num_transactions", 0):
            raise psycopg.ProgrammingError("the transaction cannot end: a savepoint or a pipeline in it is still open")
        self._borrower = 0  # a task of the handler that waits for the lock would send in the next loan
        yield from self._with_parameters(last, parameters) if last.parameters else self._in_one_text(last.text)

    def _in_one_text(self, last: bytes) -> PQGen[None]:
        # Behind a pooler, other clients must get the session between two transactions.
        ahead = self._threshold is not None and not self.must_let_go and self.is_wanted()
        self.pgconn.send_query(b"%b; commit; %b" % (last, self._opening if ahead else b""))
        results = yield from execute(self.pgconn)
        self._raise_first(results[:2])
        if ahead and _accepts_writes(results):
            self.begun_ahead = True
        elif ahead:
            self.pgconn.finish()

    def _with_parameters(self, last: Prepared, parameters: Mapping[str, object]) -> PQGen[None]:
        session, encoding = self.pgconn, self.info.encoding
        values = [None if (one := parameters[name]) is None else str(one).encode(encoding) for name in last.parameters]
        if not _HAS_PIPELINE or session.transaction_status != pq.TransactionStatus.INTRANS:
            session.send_query_params(last.text, values)
            self._raise_first((yield from execute(session)))
            session.send_query(b"commit")
            self._raise_first((yield from execute(session)))
            return
        # It is not prepared: the driver removes all prepared statements after a rollback.
        session.enter_pipeline_mode()
        session.send_query_params(last.text, values)
        session.send_query_params(b"commit", None)
        session.pipeline_sync()
        yield from send(session)
        results: list[pq.abc.PGresult] = []
        try:
            for _ in ("statement", "commit", "sync"):
                results += yield from fetch_many(session)
            session.exit_pipeline_mode()
        finally:
            self._raise_first(results)  # it says why the server has closed the connection

    def _has_to_let_go(self) -> bool:
        asked, self.must_let_go = self.must_let_go, False
        return asked and self._threshold is not None and self.is_reusable  # a pooler would choose another session

    def _letting_go(self) -> PQGen[None]:
        """Release the locks of the session. If that fails, the end of the session does it."""
        try:
            self.pgconn.send_query(_LET_GO)
            self._raise_first((yield from execute(self.pgconn)))
        except psycopg.Error:
            self.pgconn.finish()

    def _raise_first(self, results: list[pq.abc.PGresult]) -> None:
        for result in results:
            if result.status == _FAILED:
                closed = self.pgconn.status != pq.ConnStatus.OK
                raise error_from_result(result, encoding="utf-8" if closed else self.info.encoding)

    def _check_not_lent(self, what: str) -> None:
        if self._on_loan and not self._is_returned:
            raise psycopg.ProgrammingError(f"Explicit {what}() forbidden in the transaction of a job: {_HOW_IT_ENDS}")

    def _needs_end(self) -> bool:
        self._on_loan, self._borrower = False, 0
        return not self.is_reusable and self.pgconn.status == pq.ConnStatus.OK

    @property
    def is_reusable(self) -> bool:
        """Whether it works, as far as is known, and is in no transaction of a handler."""
        return self.begun_ahead or (self.pgconn.transaction_status == _IDLE and not self.pgconn.pipeline_status)


class AsyncLentConnection(_Loans, AsyncServerConnection):
    """What an `async def` handler gets."""

    async def configure(self) -> None:
        """Set up a new connection."""
        await self.set_autocommit(True)
        await set_up(self, "0")
        if self.prepare_threshold is not None:
            self._owns_session(await (await self.execute(KNOWN_LIMITS, prepare=False)).fetchall())
        await self.set_autocommit(False)
        await self.set_isolation_level(IsolationLevel.READ_COMMITTED)

    async def begin_loan(self, patience_s: float) -> Self:
        """Begin the transaction of a handler, and return the handler's object.

        If this is cancelled, or takes longer than *patience_s*, it hangs up.

        Raises:
            psycopg.Error, DatabaseUnavailable: The connection is of no use any more.
        """
        if not self.begun_ahead:
            limit = asyncio.get_running_loop().call_later(patience_s, hang_up, self)
            try:
                async with self.lock:
                    await wait_or_close(self, self._beginning())
            finally:
                limit.cancel()
        self.row_factory, self.cursor_factory = tuple_row, psycopg.AsyncCursor
        return self._lend()

    async def commit_after(self, last: Prepared, parameters: Mapping[str, object]) -> None:
        """Run *last*, and commit unless it fails. Parameters are sent as in `ServiceConnection.fetch`."""
        async with self.lock:
            await self.wait(self._committing(last, parameters))

    async def end_loan(self, *, commit: bool) -> None:
        """End the transaction, unless `commit_after` has. A failed rollback is only logged: it would hide its cause."""
        try:
            await self._end(commit=commit)
        finally:
            if self._has_to_let_go():
                async with self.lock:
                    await wait_or_close(self, self._letting_go())

    async def _end(self, *, commit: bool) -> None:
        if not self._needs_end():
            return
        if commit:
            await self.commit()
            return
        try:
            await self.rollback()
        except psycopg.Error as error:
            _log.warning("error ignored in rollback on %s: %s", self, error)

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


class LentConnection(_Loans, ServerConnection):
    """The sync form of `AsyncLentConnection`."""

    def configure(self) -> None:
        """Set up a new connection."""
        self.autocommit = True
        set_up_sync(self, "0")
        if self.prepare_threshold is not None:
            self._owns_session(self.execute(KNOWN_LIMITS, prepare=False).fetchall())
        self.autocommit = False
        self.isolation_level = IsolationLevel.READ_COMMITTED

    def begin_loan(self) -> Self:
        """Begin the transaction of a handler, and return the handler's object. Another thread may hang up meanwhile."""
        with self.lock:
            self.wait(self._beginning())
        self.row_factory, self.cursor_factory = tuple_row, psycopg.Cursor
        return self._lend()

    def commit_after(self, last: Prepared, parameters: Mapping[str, object]) -> None:
        """Run *last*, and commit unless it fails."""
        with self.lock:
            self.wait(self._committing(last, parameters))

    def end_loan(self, *, commit: bool) -> None:
        """End the transaction, unless `commit_after` has."""
        try:
            self._end(commit=commit)
        finally:
            if self._has_to_let_go():
                with self.lock:
                    self.wait(self._letting_go())

    def _end(self, *, commit: bool) -> None:
        if not self._needs_end():
            return
        if commit:
            self.commit()
            return
        try:
            self.rollback()
        except psycopg.Error as error:
            _log.warning("error ignored in rollback on %s: %s", self, error)

    def commit(self) -> None:
        """Commit, unless a handler calls this."""
        self._check_not_lent("commit")
        Connection.commit(self)

    def rollback(self) -> None:
        """Roll back, unless a handler calls this."""
        self._check_not_lent("rollback")
        Connection.rollback(self)

    def close(self) -> None:
        """Close it, unless a handler calls this after its loan."""
        if not self._is_returned:
            super().close()


def _accepts_writes(of_opening: list[pq.abc.PGresult]) -> bool:
    return of_opening[-1].status == pq.ExecStatus.TUPLES_OK and of_opening[-1].get_value(0, 0) == b"off"


def is_rollback(error: BaseException) -> bool:
    """Whether *error* is how a handler asks for a rollback of its whole transaction, after which it goes on."""
    return isinstance(error, psycopg.Rollback) and error.transaction is None
