"""Sends the worker's final statement in a handler's transaction, which finishes jobs or records a step.

Always true: if a run has lost its lease, the caller is told, and nothing is committed.

Elsewhere: the transactions (service/worker/services/transactions.py); a commit in the same round trip
(connections/lent_connection.py).
"""

from functools import cache
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import AsyncConnection, Connection

from supervisor.core.db.connections.lent_connection import AsyncLentConnection, LentConnection
from supervisor.core.db.connections.service_connection import PreparedStatement, prepared_statement
from supervisor.core.db.fetch import rows, rows_sync
from supervisor.core.db.queries.sessions import SESSION_CLOSED
from supervisor.core.db.statements import render, statement

_LEASE_LOST_SQLSTATES: Final = (SESSION_CLOSED, "QS004")


class LastStatement(NamedTuple):
    """The statement *name* with its parameters.

    Attributes:
        expected: How many rows it returns if its runs hold their jobs. None: it fails if they do not.
        is_conditional: Whether it does nothing, and returns no row, in a transaction that has only read.
        has_texts: Whether it has parameters other than numbers, although *expected* is None.
    """

    name: str
    parameters: dict[str, object]
    expected: int | None
    is_conditional: bool = False
    has_texts: bool = False


def send_last_commits(conn: object) -> bool:
    """Whether `send_last` also commits, as it does on a lent connection. Others commit when their block exits."""
    return isinstance(conn, AsyncLentConnection | LentConnection)


async def send_last(conn: AsyncConnection[Any], schema: str, last: LastStatement) -> bool | None:
    """Send *last* in the open transaction of a handler.

    Returns:
        False if a run has lost its job: then roll back. None if a conditional statement has done nothing.
    """
    try:
        if isinstance(conn, AsyncLentConnection):
            count = await conn.commit_after(*_with_lease_check(last, schema), schema)
        elif last.expected not in (count := len(await rows(conn, schema, last.name, **last.parameters)), None):
            return False
    except psycopg.Error as error:
        if error.sqlstate in _LEASE_LOST_SQLSTATES:
            return False
        raise
    return None if last.is_conditional and not count else True


def send_last_sync(conn: Connection[Any], schema: str, last: LastStatement) -> bool | None:
    """Do what `send_last` does, on a sync connection."""
    try:
        if isinstance(conn, LentConnection):
            count = conn.commit_after(*_with_lease_check(last, schema), schema)
        elif last.expected not in (count := len(rows_sync(conn, schema, last.name, **last.parameters)), None):
            return False
    except psycopg.Error as error:
        if error.sqlstate in _LEASE_LOST_SQLSTATES:
            return False
        raise
    return None if last.is_conditional and not count else True


def _with_lease_check(last: LastStatement, schema: str) -> tuple[PreparedStatement, dict[str, object]]:
    """Rewrite *last* to raise an SQL error if a run has lost its lease. Return it with its parameters."""
    if last.expected is not None:
        return _with_row_count_check(last.name, schema), {**last.parameters, "expected": last.expected}
    if last.has_texts:
        return prepared_statement(last.name, schema), last.parameters
    return PreparedStatement(
        last.name, (_strip_comments(statement(last.name, schema)) % last.parameters).encode(), ()
    ), {}


@cache
def _with_row_count_check(name: str, schema: str) -> PreparedStatement:
    plain = prepared_statement(name, schema)
    refuse = render("{schema}.refuse_commit()", schema)
    text = f"select {refuse} from ({_strip_comments(plain.text)}) s having count(*) <> ${len(plain.parameters) + 1}"
    return PreparedStatement(plain.name, text.encode(), (*plain.parameters, "expected"))


@cache
def _strip_comments(text: bytes) -> str:
    """A statement without its header, which the server would have to read each time."""
    return "\n".join(line for line in text.decode().splitlines() if not line.startswith("--"))
