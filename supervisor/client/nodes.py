"""Find the Citus node that stores a tenant's rows, so that the tenant's jobs can be enqueued on that node.

    node = node_of(conn, "orders", tenant_id)       # on any server of the cluster
    with pools[node.host, node.port].connection() as conn: ...

Elsewhere: the page for users (docs/shards.md).
"""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from uuid import UUID

from supervisor import adapters
from supervisor.db.queries import citus as citus_sql
from supervisor.errors import NodeUnknown
from supervisor.model.connections import AsyncUserConn, UserConn, sync_or_async

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

__all__ = ["CitusNode", "node_of"]


@dataclass(frozen=True, slots=True)
class CitusNode:
    """A node of a Citus cluster, as returned by `node_of`.

    Attributes:
        host, port: The address that the other nodes use to reach this node.
        is_here: Whether the connection that you passed to `node_of` is connected to this node.
    """

    host: str
    port: int
    is_here: bool


@sync_or_async
def node_of(
    conn: UserConn | AsyncUserConn, table: str, tenant: int | str | UUID | None = None
) -> CitusNode | Coroutine[Any, Any, CitusNode]:
    """Return the Citus node that stores a tenant's rows of `table`. The result is valid until the shard is moved.

    Args:
        conn: Any connection that `enqueue` accepts, to any node of the cluster. With an async connection, await the
            call.
        table: The name of a distributed table, as you would write it in SQL.
        tenant: The tenant's value of the distribution column. Omit it for a table in a distributed schema.

    Raises:
        NodeUnknown: Citus is not installed in the database, or the rows are not on exactly one node.
    """
    return adapters.of(conn).run(_look_up(table, None if tenant is None else str(tenant)))


def _look_up(table: str, tenant: str | None) -> Operation[CitusNode]:
    found = yield from citus_sql.placements(table, tenant)
    if found is None:
        raise NodeUnknown(table, "this database does not have the extension citus")
    if not found:
        raise NodeUnknown(table, "there is no distributed table of this name")
    if len(found) > 1:
        raise NodeUnknown(table, f"{len(found)} servers have a copy of these rows. Name a table without copies")
    [one] = found
    if one.host is None:
        raise NodeUnknown(table, "it is distributed by a column. Pass the tenant's value of that column")
    if tenant is not None and not one.by_column:
        raise NodeUnknown(table, "it has no distribution column. Name the table of the tenant's schema, and no tenant")
    return CitusNode(one.host, one.port, one.is_here)
