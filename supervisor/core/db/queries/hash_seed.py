"""Reads the database's hash seed.

Elsewhere: what it is for (core/runtime/hash_seed.py).
"""

from typing import Any, Final

from psycopg import AsyncConnection, Connection

from supervisor.core.db import statements

# `supervisor check` runs before the migration that adds the column.
_READ: Final = "select max(to_jsonb(m) ->> 'hash_seed') from {schema}.migration m where m.version = 1"


def read(conn: Connection[Any], schema: str) -> str | None:
    """The seed, or None if the schema is too old to have one."""
    seed: str | None
    [(seed,)] = conn.execute(statements.render(_READ, schema).encode()).fetchall()
    return seed


async def read_async(conn: AsyncConnection[Any], schema: str) -> str | None:
    """Do what `read` does, on an async connection."""
    seed: str | None
    [(seed,)] = await (await conn.execute(statements.render(_READ, schema).encode())).fetchall()
    return seed
