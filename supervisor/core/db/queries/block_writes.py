"""Finds out whether a handler's block has written, although it is a savepoint in a transaction that has written too.

A worker reads the transaction's locks, but here the test may hold the same ones already. So the transaction is
measured before each statement. If the previous statement has written, the innermost savepoint with a transaction id is
noted. The block has written if one of these savepoints was not rolled back.

Elsewhere: the rule (core/db/schema/functions/055_finish_in_transaction.sql); the blocks
(service/inline/savepoints.py).
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, Final

from psycopg import pq
from psycopg.generators import execute

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import raise_first_error
from supervisor.core.db.queries import commits as commits_sql
from supervisor.core.patches.sql_text import is_write, text_of
from supervisor.core.patches.statement_hook import StatementGenerator, watching_statements

_IN_TRANSACTION: Final = pq.TransactionStatus.INTRANS
_FAILED: Final = pq.TransactionStatus.INERROR


class BlockWrites:
    """The writes of one block. *counts* are those of its transaction when it began."""

    def __init__(self, counts: commits_sql.WriteCounts) -> None:
        self._counts = counts
        self._writers: set[int] = set()
        self._is_ignoring = False
        self._last_counts = True  # whether the last statement was the handler's, and has not failed
        self._last_is_write = False  # a write that changes no row may leave nothing to measure

    def watching(self, conn: Any) -> AbstractContextManager[None]:
        """Watch the statements that the psycopg connection *conn* sends in the block."""
        return watching_statements(conn, partial(self._before_statement, conn))

    @contextmanager
    def ignored(self) -> Iterator[None]:
        """Do not count the statements of this block, which a worker sends on another connection."""
        self._is_ignoring = True
        try:
            yield
        finally:
            self._is_ignoring = False

    def has_written(self) -> Operation[bool]:
        """Whether the block has written so far."""
        self._note((yield from commits_sql.write_counts()))
        return 0 in self._writers or (yield from commits_sql.is_any_kept(self._writers))

    def _before_statement(self, conn: Any, statement: Any, _: object) -> StatementGenerator | None:
        session = conn.pgconn
        writes = statement is not None and is_write(text_of(statement, conn))
        if session.transaction_status == _FAILED:
            self._last_counts = False
        elif session.transaction_status == _IN_TRANSACTION and not session.pipeline_status:
            return self._measure(conn, next_is_write=writes)
        else:  # no query can be inserted into a pipeline or a COPY
            self._last_is_write |= writes
        return None

    def _measure(self, conn: Any, *, next_is_write: bool) -> StatementGenerator:
        conn.pgconn.send_query(commits_sql.WRITE_COUNTS.encode())
        results = yield from execute(conn.pgconn)
        raise_first_error(conn, results)
        self._note(
            commits_sql.WriteCounts(*(int(bytes(results[0].get_value(0, column) or b"0")) for column in range(3)))
        )
        self._last_counts, self._last_is_write = not self._is_ignoring, next_is_write

    def _note(self, counts: commits_sql.WriteCounts) -> None:
        has_grown = counts.tables > self._counts.tables or counts.rows > self._counts.rows
        if self._last_counts and (has_grown or self._last_is_write):
            self._writers.add(counts.innermost_id)
        self._counts = counts
