"""Stores and reads the release whose behaviour a database's applications expect, in the table `migration`.

Always true: an upgrade does not change it. Until a migration has stored it, it is derived from the schema version.

The release is the greatest value of the column `as_release`. The row of version 1 has the value EXACT instead, if the
database came straight from that release or its owner chose it. Release 0.4.0 ignores that value and never stores it.
The column is text, in which 0.10 sorts before 0.2. So compare a release with a list, never with `<`.

That row also records whether the schema has *skipped 0.6.0*: a later release has upgraded it from an earlier one. Two
defaults depend on that, because 0.6.0 contradicts its predecessors (parent/schema_check.py, preflight/caller.py).

Elsewhere: what depends on it (supervisor/compatibility.py).
"""

from typing import Any, Final

from psycopg import AsyncConnection, Connection
from psycopg.rows import tuple_row

from supervisor.compatibility import LATEST, VIA_0_4, release_of
from supervisor.db import statements
from supervisor.db.schema.constants import EXACT_RELEASE as EXACT

QUERY: Final = f"""
select coalesce(max(to_jsonb(m) ->> 'as_release')
                || case when max(to_jsonb(m) ->> 'as_release') in ('0.1', '0.2', '0.3')
                         and min(to_jsonb(m) ->> 'as_release') <> '{EXACT}'
                        then '{VIA_0_4}' else '' end,
                case when max(m.version) <= 29 then '0.2' when max(m.version) <= 42 then '0.3' else '{LATEST}' end)
  from {{schema}}.migration m"""
"""A query for the expected release that works with the schema of any release."""

_SKIPPED_0_6: Final = """
select (max(m.version) < 49 or bool_or(to_jsonb(m) -> 'skipped_0_6' = 'true')) is true from {schema}.migration m"""

RECORD_RELEASE: Final = f"""
    perform set_config('pg_supervisor.as_release', ({QUERY}), true),
            set_config('pg_supervisor.skipped_0_6', ({_SKIPPED_0_6})::text, true);"""
"""PL/pgSQL that comes before the migrations. Those that add the columns store these values."""

MARK_EXACT: Final = f"""
    update {{schema}}.migration set as_release = '{EXACT}'
     where version = 1 and current_setting('pg_supervisor.as_release', true) in ('0.2', '0.3');"""
"""PL/pgSQL that comes after the migrations."""


def store_sql(release: str) -> str:
    """Return the statement that stores *release* as the expected one. Raises ValueError for an unknown release."""
    stored, via, _ = release_of(release).partition(VIA_0_4)
    value = f"case version when 1 then '{stored if via else EXACT}' else '{stored}' end"
    return f"update {{schema}}.migration set as_release = {value};"


def read(conn: Connection[Any], schema: str) -> str:
    """The release that the database expects."""
    [(release,)] = conn.cursor(row_factory=tuple_row).execute(statements.render(QUERY, schema).encode())
    return str(release)


async def read_async(conn: AsyncConnection[Any], schema: str) -> str:
    """Do what `read` does, on an async connection."""
    cur = await conn.cursor(row_factory=tuple_row).execute(statements.render(QUERY, schema).encode())
    [(release,)] = await cur.fetchall()
    return str(release)


def skipped_0_6(conn: Connection[Any], schema: str) -> bool:
    """Whether the schema is older than that of release 0.6.0, or was upgraded from such a schema by a later release."""
    [(skipped,)] = conn.cursor(row_factory=tuple_row).execute(statements.render(_SKIPPED_0_6, schema).encode())
    return bool(skipped)


async def skipped_0_6_async(conn: AsyncConnection[Any], schema: str) -> bool:
    """Do what `skipped_0_6` does, on an async connection."""
    cur = await conn.cursor(row_factory=tuple_row).execute(statements.render(_SKIPPED_0_6, schema).encode())
    [(skipped,)] = await cur.fetchall()
    return bool(skipped)
