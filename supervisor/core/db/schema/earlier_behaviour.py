"""Tells the owner of a database that kept the behaviour of a release before 0.5 that an upgrade ends this.

Always true: only the upgrade from 0.10.0 or earlier says so. It leaves the columns `as_release` and `skipped_0_6` of
the table `migration` as they are, because supervisors of 0.10.0 read them. In a new database they are null, which
gives those supervisors their newest behaviour.
"""

from typing import Any, Final

from psycopg import Connection
from psycopg.rows import tuple_row

from supervisor.core.db import statements

NOTICE: Final = (
    "ending the behaviour of a release before 0.5, which this database has kept until now. "
    "The changelog of 0.11.0 lists what changes for your handlers"
)

# It works with the schema of any release. Up to version 42, that of 0.3.0, the expected release was not stored.
_QUERY: Final = """
select ((max(m.version) <= 42 or bool_or(to_jsonb(m) ->> 'as_release' in ('0.1', '0.2', '0.3', '0.4')))
        and bool_and(to_jsonb(m) ->> 'functions_by' ~ '^0[.]([0-9]|10)[.]') is not false) is true
  from {schema}.migration m"""

WARN_SQL: Final = f"""
    if ({_QUERY}) then
        raise warning 'the migration is {NOTICE}';
    end if;"""
"""PL/pgSQL for a migration script. It comes before the migrations."""


def is_expected(conn: Connection[Any], schema: str) -> bool:
    """Whether the database still keeps such behaviour. Ask before the migrations."""
    cur = conn.cursor(row_factory=tuple_row)
    exists = statements.render("select to_regclass('{schema}.migration') is not null", schema)
    if cur.execute(exists.encode()).fetchone() != (True,):
        return False
    return cur.execute(statements.render(_QUERY, schema).encode()).fetchone() == (True,)
