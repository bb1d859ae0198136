"""Asks what is behind an address: which database, which schemas its connections see, and whether its queue is used."""

from __future__ import annotations

from typing import Final, NamedTuple

import psycopg

from supervisor.db import statements
from supervisor.db.schema import naming

_PATIENCE_S: Final = 2
_QUESTION: Final = """
    select current_schemas(false)::text[], pg_is_in_recovery(), exists (
        select from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid = p.pronamespace
         where n.nspname = {schema_literal} and p.proname = 'was_served'
           and has_schema_privilege(n.oid, 'usage') and has_function_privilege(p.oid, 'execute'))"""


class Whereabouts(NamedTuple):
    """What is behind an address.

    Attributes:
        schemas: Those of its search_path.
        served: Whether a service has ever run a queue there that this role may use.
    """

    identity: naming.DatabaseIdentity
    schemas: list[str]
    standby: bool
    served: bool


def whereabouts(address: str, schema: str) -> Whereabouts | None:
    """Ask the database at *address*. None if it does not answer."""
    try:
        with psycopg.connect(address, autocommit=True, connect_timeout=_PATIENCE_S) as conn:
            [(schemas, standby, served)] = conn.execute(statements.render(_QUESTION, schema).encode()).fetchall()
            if served:
                [(served,)] = conn.execute(statements.render("select {schema}.was_served()", schema).encode())
            return Whereabouts(naming.identity(conn, schema), schemas, standby, served)
    except psycopg.OperationalError:
        return None
