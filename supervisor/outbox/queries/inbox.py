"""The statements of the inbox: operations for a caller's connection, and functions for the consumer process.

Elsewhere: the public function and its checks (core/client/inbox.py); the SQL functions (outbox/sql/inbox.sql).
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from psycopg import AsyncConnection, AsyncCursor
from psycopg.rows import tuple_row

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.fetch import rows, value
from supervisor.core.db.sending import send
from supervisor.core.db.statements import statement

_FIRST_SEEN_SQL: Final = "select {schema}.first_seen(%s::text, %s::text)"


def first_seen(schema: str, consumer: str, event_id: str) -> Operation[bool]:
    """Note the event. Return whether it was new."""
    [row] = yield from send(schema, _FIRST_SEEN_SQL, consumer, event_id)
    return bool(row[0])


class Parked(NamedTuple):
    """An event that cannot become a job. headers and delivery are JSON text."""

    topic: str
    event_id: str
    reason: str
    body: bytes
    headers: str
    delivery: str | None = None
    in_order_of: str | None = None


class ParkedEntry(NamedTuple):
    """A parked event without its content."""

    id: int
    parked_at: datetime
    topic: str
    queue: str | None
    reason: str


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
        new_count = 0
        if events:
            document = f"[{','.join(job for _, job in events)}]"
            await cur.execute(statement("receive", schema), (consumer, [event_id for event_id, _ in events], document))
            row = await cur.fetchone()
            new_count = int(row[0]) if row else 0
        for event in parked:
            await cur.execute(statement("park_received", schema), (consumer, *event))
        return new_count


async def note_subscriptions(
    conn: AsyncConnection, schema: str, *, consumer: str, topics: Sequence[str], starting: bool
) -> dict[str, datetime | None]:
    """Record the consumer's topics. Return all that its name has had, each with the start of its subscription."""
    return dict(
        await rows(conn, schema, "note_subscriptions", consumer=consumer, topics=list(topics), starting=starting)
    )


async def parked_after(
    conn: AsyncConnection, schema: str, *, consumer: str, at: datetime, after: int, limit: int
) -> list[ParkedEntry]:
    """The next events that were parked after the time *at*, or at that time with an id above *after*."""
    parked_rows = await rows(conn, schema, "parked_received", consumer=consumer, at=at, after=after, limit=limit)
    return [ParkedEntry(*row) for row in parked_rows]


async def parked_in_order(
    conn: AsyncConnection, schema: str, *, consumer: str, keys: list[str], limit: int
) -> list[ParkedEntry]:
    """The parked events with these ordering keys that no job has overtaken."""
    return [
        ParkedEntry(*row)
        for row in await rows(conn, schema, "parked_in_order", consumer=consumer, keys=keys, limit=limit)
    ]


async def parked_content(conn: AsyncConnection, schema: str, *, parked_id: int) -> Parked | None:
    """One parked event. None if it is no longer parked."""
    return next((Parked(*row) for row in await rows(conn, schema, "parked_content", id=parked_id)), None)


async def replay(
    conn: AsyncConnection, schema: str, *, parked_id: int, event_id: str, job: str, keep_order: bool
) -> bool:
    """Replace a parked event with *job*. Return False if it is gone, or if *keep_order* forbids it."""
    return bool(
        await value(conn, schema, "replay_received", id=parked_id, event_id=event_id, job=job, keep_order=keep_order)
    )


async def database_time(conn: AsyncConnection, schema: str) -> datetime:
    """The time by the clock that dates parked events."""
    now: datetime = await value(conn, schema, "parking_time")
    return now
