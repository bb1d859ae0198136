"""Identifies the database behind a connection string, its search path, and whether its queue is in use."""

from contextlib import suppress
from typing import Final, NamedTuple

import psycopg

from supervisor.core.db import statements
from supervisor.core.db.schema import naming

_CONNECT_TIMEOUT_S: Final = 2
_FACTS_QUERY: Final = """
    select current_schemas(false)::text[], pg_is_in_recovery(), exists (
        select from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid = p.pronamespace
         where n.nspname = {schema_literal} and p.proname = 'was_served'
           and has_schema_privilege(n.oid, 'usage') and has_function_privilege(p.oid, 'execute'))"""
_ANY_JOB: Final = "select 1 from {schema}.job limit 1"


class DatabaseFacts(NamedTuple):
    """The result of `identify`.

    Attributes:
        schemas: The schemas in its search_path.
        in_use: Whether it has a queue that this role may use, and that has jobs or has been run by a supervisor.
    """

    identity: naming.DatabaseIdentity
    schemas: list[str]
    standby: bool
    in_use: bool


def identify(url: str, schema: str) -> DatabaseFacts | None:
    """Ask the database at *url*. None if it does not answer."""
    try:
        with psycopg.connect(url, autocommit=True, connect_timeout=_CONNECT_TIMEOUT_S) as conn:
            [(schemas, standby, in_use)] = conn.execute(statements.render(_FACTS_QUERY, schema).encode()).fetchall()
            if in_use:
                [(in_use,)] = conn.execute(statements.render("select {schema}.was_served()", schema).encode())
                with suppress(psycopg.errors.InsufficientPrivilege):  # such a role could not show these jobs either
                    in_use = in_use or bool(conn.execute(statements.render(_ANY_JOB, schema).encode()).fetchall())
            return DatabaseFacts(naming.identity(conn, schema), schemas, standby, in_use)
    except psycopg.OperationalError:
        return None
