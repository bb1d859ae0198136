"""Keeps an application's tables visible after an upgrade of the database in compose.yaml.

There the role and the queue's schema have the same name. Under release 0.1.0 the search path was `"$user", public`, so
unqualified tables were created in the queue's schema. Later releases start the server with `public, "$user"`. No single
path serves both: `create table if not exists` checks only the first schema, and its new table hides the other.

    own tables in the queue's schema? --no--> nothing to do
      '-- it comes from 0.1.0, or `public` has only such empty tables? --yes--> the role gets its old path back
                                                                       '--no--> the log names the tables

Always true: no table is moved or dropped. A server that was not started with this path is left alone, and so is a role
that has a path of its own.

Elsewhere: the rest of a migration (migrate.py).
"""

from typing import Any, Final

import psycopg
from psycopg import sql

from supervisor.core.db.schema.rights import TABLES
from supervisor.core.runtime.log import get_logger

_VERSION_OF_0_2: Final = 29
_OLD_PATH: Final = '"$user", public'
_AS_IN_COMPOSE: Final = """
select current_database() from pg_catalog.pg_settings
 where name = 'search_path' and source = 'command line' and setting = 'public, "$user"' and session_user = %s
"""
_RELATIONS: Final = """
select c.relname from pg_catalog.pg_class c
 where c.relnamespace = to_regnamespace(%s) and c.relkind in ('r', 'p', 'v', 'm', 'f') and not c.relispartition
   and not exists (select from pg_catalog.pg_depend d
                    where d.classid = 'pg_catalog.pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
"""

log = get_logger("migrate")


def restore_search_path(cur: psycopg.Cursor[tuple[Any, ...]], schema: str, version_before: int) -> None:
    """Give the role the search path under which its tables were made, in the caller's transaction."""
    database_row = cur.execute(_AS_IN_COMPOSE, (schema,)).fetchone()
    if database_row is None:
        return
    app_tables = _relations(cur, schema) - TABLES.keys()
    if not app_tables:
        return
    public_tables = _relations(cur, "public")
    split_tables = sorted(name for name in app_tables & public_tables if _has_rows(cur, name))
    if version_before < _VERSION_OF_0_2 or (public_tables <= app_tables and not split_tables):
        names = sql.Identifier(schema), sql.Identifier(database_row[0]), sql.SQL(_OLD_PATH)
        cur.execute(sql.SQL("alter role {} in database {} set search_path = {}").format(*names))
        log.warning(
            "search_path.restored",
            tables=sorted(app_tables),
            reason=f"these tables of yours are in the schema {schema}",
            did=f"gave the role the search path {_OLD_PATH}",
            remedy="restart applications that are already connected",
        )
    elif hidden := sorted(app_tables.difference(split_tables)):
        log.warning(
            "tables.at_risk",
            tables=hidden,
            reason=f"these tables are in the schema {schema}, and each is hidden by an empty table of the same name "
            "in public",
            remedy=f"drop such an empty table, and run: alter table {schema}.NAME set schema public",
        )
    if split_tables:
        log.error(
            "tables.split",
            tables=split_tables,
            reason=f"each table exists in both {schema} and public, and your applications see only one of the two",
            remedy="copy the rows into the table that your applications see, and drop the other",
        )


def _relations(cur: psycopg.Cursor[tuple[Any, ...]], schema: str) -> set[str]:
    return {name for (name,) in cur.execute(_RELATIONS, (schema,))}


def _has_rows(cur: psycopg.Cursor[tuple[Any, ...]], name: str) -> bool:
    return cur.execute(sql.SQL("select from {} limit 1").format(sql.Identifier("public", name))).fetchone() is not None
