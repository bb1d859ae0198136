"""Queries about Citus: how it affects the queue, and which node stores a tenant's rows.

Elsewhere: how migrations handle Citus (schema/citus.py).
"""

from typing import Any, Literal, NamedTuple

from psycopg import AsyncConnection

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.fetch import rows, value
from supervisor.core.db.schema.citus import MANAGED_REMEDY
from supervisor.core.db.schema.rights import TABLES
from supervisor.core.db.sending import ask
from supervisor.core.db.statements import DEFAULT_SCHEMA
from supervisor.errors import CitusUnsupported


class CitusFacts(NamedTuple):
    """A server with Citus.

    Attributes:
        node_role: "alone" if it belongs to no cluster yet.
        other_server_count: How many other servers the cluster has.
        managed_tables: The tables of the queue that Citus manages.
        commits_in_one_phase: Whether this is a coordinator that may commit a write to the queue later than a write to a
            node.
    """

    node_role: Literal["coordinator", "node", "alone"]
    other_server_count: int
    managed_tables: list[str]
    commits_in_one_phase: bool


class Placement(NamedTuple):
    """A row of node_of in citus.sql."""

    is_distributed_by_column: bool
    host: str | None
    port: int
    is_here: bool


async def facts(conn: AsyncConnection[Any], schema: str) -> CitusFacts | None:
    """The facts about the server. None if the database does not have Citus."""
    if not await value(conn, schema, "has_citus"):
        return None
    [(place, other_servers)] = await rows(conn, schema, "citus_place")
    managed = [name for (name,) in await rows(conn, schema, "citus_managed", tables=list(TABLES))]
    one_phase = place == "coordinator" and (
        not await value(conn, schema, "citus_marker")
        or bool(await rows(conn, schema, "citus_unguarded", tables=list(TABLES)))
    )
    return CitusFacts(place, other_servers, managed, one_phase)


def describe_managed_tables(citus: CitusFacts, schema: str) -> str:
    """The message about the tables of the queue that Citus manages. Its remedy is MANAGED_REMEDY."""
    return f"Citus manages these tables of schema {schema}: {', '.join(citus.managed_tables)}"


def refuse_managed_tables(citus: CitusFacts | None, schema: str) -> None:
    """Raise CitusUnsupported if Citus manages a table of the queue."""
    if citus is not None and citus.managed_tables:
        raise CitusUnsupported(f"{describe_managed_tables(citus, schema)}. {MANAGED_REMEDY}")


def placements(table: str, tenant: str | None) -> Operation[list[Placement] | None]:
    """Where the rows of *tenant* in *table* are. None if the database does not have Citus."""
    [row] = yield from ask(DEFAULT_SCHEMA, "has_citus")
    if not row[0]:
        return None
    node_rows = yield from ask(DEFAULT_SCHEMA, "node_of", table=table, tenant=tenant)
    return [Placement(*row) for row in node_rows]
