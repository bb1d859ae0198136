"""The statements of the inbox: operations for a caller's connection, and functions for the consumer process.

Elsewhere: the public function and its checks (supervisor/client/inbox.py); the SQL functions (outbox/sql/inbox.sql).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from psycopg import AsyncConnection, AsyncCursor
from psycopg.rows import tuple_row

from supervisor.db.sending import send
from supervisor.db.statements import statement

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation

_SEEN: Final = "select {schema}.first_seen(%s::text, %s::text)"


def first_seen(schema: str, consumer: str, event_id: str) -> Operation[bool]:
    """Note the event. Return whether it was new."""
    [row] = yield from send(schema, _SEEN, consumer, event_id)
    return bool(row[0])


class Parked(NamedTuple):
    """An event that cannot become a job. headers is JSON text."""

    topic: str
    event_id: str
    reason: str
    body: bytes
    headers: str


async def receive(
    conn: AsyncConnection,
    schema: str,
    *,
    consumer: str,
    events: Sequence[tuple[str, str]],
    parked: Sequence[Parked] = (),
) -> int:
    """Store new events, in the transaction of *conn*. Events that the consumer already knows are left out.

    Each of *events* is (event id, job as an element of a bulk) and becomes a job. Each of *parked* becomes a row of the
    parked events.

    Returns:
        How many jobs were added.
    """
    async with AsyncCursor(conn, row_factory=tuple_row) as cur:
        fresh = 0
        if events:
            document = f"[{','.join(job for _, job in events)}]"
            await cur.execute(statement("receive", schema), (consumer, [known_as for known_as, _ in events], document))
            row = await cur.fetchone()
            fresh = int(row[0]) if row else 0
        for one in parked:
            await cur.execute(
                statement("park_received", schema),
                (consumer, one.topic, one.event_id, one.reason, one.body, one.headers),
            )
        return fresh
