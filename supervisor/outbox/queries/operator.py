"""The outbox as operators see it: its state, the relays, lists of events, and the commands replay and drop.

The command line and the doctor use this module. Metrics use the state. Each statement has a limit on its rows.

Elsewhere: the statements of relays (relay.py); output (tools/cli/outbox.py, tools/doctor/, core/metrics/).
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection
from psycopg.rows import dict_row

from supervisor.core.db.arrays import numbers
from supervisor.core.db.fetch import rows, rows_sync
from supervisor.core.db.statements import statement

MAX_COUNTED_PER_PART: Final = 2000
"""The most pending events that are counted in each of the 64 parts."""

STATEMENT_BY_STATUS: Final = {"pending": "outbox_pending", "parked": "outbox_parked", "sent": "outbox_sent"}
"""The statement that lists the events of each status."""


class OutboxState(NamedTuple):
    """The state of the outbox.

    Attributes:
        pending: Events that are not published yet. At most MAX_COUNTED_PER_PART are counted per part.
        oldest_s: The age of the oldest pending event in seconds. None if there is none. If Debezium sends the
            events, it is at least the age of the last heartbeat that Debezium has confirmed.
        retrying: Pending events that a broker has refused at least once.
        unled: Parts that no running relay leads.
        down: Relays that cannot reach their broker.
    """

    pending: int
    oldest_s: float | None
    retrying: int
    parked: int
    parked_oldest_s: float | None
    unled: int
    relays: int
    down: int
    inbox_parked: int


def state(conn: Connection, schema: str) -> OutboxState:
    [row] = rows_sync(conn, schema, "outbox_state", most=MAX_COUNTED_PER_PART)
    return OutboxState(*row)


async def state_async(conn: AsyncConnection, schema: str) -> OutboxState:
    """Do what `state` does, on an async connection."""
    [row] = await rows(conn, schema, "outbox_state", most=MAX_COUNTED_PER_PART)
    return OutboxState(*row)


def relays(conn: Connection, schema: str) -> list[dict[str, Any]]:
    """The relays that run now."""
    with conn.cursor(row_factory=dict_row) as cur:
        return cur.execute(statement("outbox_relays", schema)).fetchall()


def events(
    conn: Connection, schema: str, status: str, *, topic: str | None = None, after: int = -1, limit: int = 50
) -> list[dict[str, Any]]:
    """List events that are pending, parked or sent. Sent events come newest first, others from the id *after* on."""
    with conn.cursor(row_factory=dict_row) as cur:
        return cur.execute(
            statement(STATEMENT_BY_STATUS[status], schema), {"topic": topic, "after": after, "limit": limit}
        ).fetchall()


def replay(conn: Connection, schema: str, ids: Sequence[int]) -> list[int]:
    """Put parked events back at their old places in the order. Return the ids that were parked."""
    return [row[0] for row in rows_sync(conn, schema, "replay_events", ids=numbers(ids))]


def drop(conn: Connection, schema: str, ids: Sequence[int]) -> list[int]:
    """Delete parked events. Return the ids that were parked."""
    return [row[0] for row in rows_sync(conn, schema, "drop_events", ids=numbers(ids))]
