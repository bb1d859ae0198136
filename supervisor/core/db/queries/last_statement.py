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
        expected: How many rows it returns if its runs hold their jobs. None: it fails if they do not, and all its
            parameters are numbers.
    """

    name: str
    parameters: dict[str, object]
    expected: int | None


def send_last_commits(conn: object) -> bool:
    """Whether `send_last` also commits, as it does on a lent connection. Others commit when their block exits."""
    return isinstance(conn, AsyncLentConnection | LentConnection)


async def send_last(conn: AsyncConnection[Any], schema: str, last: LastStatement) -> bool:
    """Send *last* in the open transaction of a handler. False if a run has lost its job: then roll back."""
    try:
        if not isinstance(conn, AsyncLentConnection):
            return last.expected in (len(await rows(conn, schema, last.name, **last.parameters)), None)
        await conn.commit_after(*_with_lease_check(last, schema), schema)
    except psycopg.Error as error:
        if error.sqlstate in _LEASE_LOST_SQLSTATES:
            return False
        raise
    return True


def send_last_sync(conn: Connection[Any], schema: str, last: LastStatement) -> bool:
    """Do what `send_last` does, on a sync connection."""
    try:
        if not isinstance(conn, LentConnection):
            return last.expected in (len(rows_sync(conn, schema, last.name, **last.parameters)), None)
        conn.commit_after(*_with_lease_check(last, schema), schema)
    except psycopg.Error as error:
        if error.sqlstate in _LEASE_LOST_SQLSTATES:
            return False
        raise
    return True


def _with_lease_check(last: LastStatement, schema: str) -> tuple[PreparedStatement, dict[str, object]]:
    """Rewrite *last* to raise an SQL error if a run has lost its lease. Return it with its parameters."""
    if last.expected is None:
        return PreparedStatement(
            last.name, (_strip_comments(statement(last.name, schema)) % last.parameters).encode(), ()
        ), {}
    return _with_row_count_check(last.name, schema), {**last.parameters, "expected": last.expected}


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
