"""Helpers that run a named statement on a psycopg connection and fetch its rows.

    await rows(conn, schema, "lanes")                                a statement of queries/*.sql
    await rows(conn, schema, "renew", ids="{7,8}", lease_s=30)       an SQL function, called by its signature

Rows are always tuples, even if an application has set another row factory on its connection.

Elsewhere: the statements (queries/*.sql, read by statements.py); a typed function for each (queries/); statements on
a caller's connection (sending.py).
"""

from typing import Any

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.rows import tuple_row

from supervisor.core.db.statements import statement

type FetchedRow = tuple[Any, ...]


async def rows(conn: AsyncConnection[Any], schema: str, name: str, /, **parameters: object) -> list[FetchedRow]:
    """The rows of the statement *name*."""
    async with AsyncCursor(conn, row_factory=tuple_row) as cur:  # a handler may have set another class
        await cur.execute(statement(name, schema), parameters or None)
        return await cur.fetchall()


async def value(conn: AsyncConnection[Any], schema: str, name: str, /, **parameters: object) -> Any:
    """The first value of the first row. None if there is no row."""
    result = await rows(conn, schema, name, **parameters)
    return result[0][0] if result else None


async def execute(conn: AsyncConnection[Any], schema: str, name: str, /, **parameters: object) -> None:
    """Send the statement *name*, and ignore its answer."""
    await conn.execute(statement(name, schema), parameters or None)


def rows_sync(conn: Connection[Any], schema: str, name: str, /, **parameters: object) -> list[FetchedRow]:
    """The rows of the statement *name*, on a sync connection."""
    with Cursor(conn, row_factory=tuple_row) as cur:
        return cur.execute(statement(name, schema), parameters or None).fetchall()
