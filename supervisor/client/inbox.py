"""Handle an event once: note in the consumer's own transaction that it was handled.

    async with inbox(conn, "billing", event_id) as fresh:
        if fresh:
            await conn.execute("insert into invoice ...")

Brokers deliver an event at least once, so an event may come again. The inbox recognises it. The note and the writes of
the block commit together or not at all. An exception in the block undoes both, and the event is fresh again.

Always true: if several blocks for one event and consumer commit, exactly one of them was fresh. A block waits while
another one for the same event is open. This module commits and rolls back only the block's own savepoint. On an
autocommit connection the caller has no transaction, so the block is a transaction of its own.

Elsewhere: the statement (db/queries/inbox.py); pruning (functions/120_inbox.sql); events as jobs (outbox/consumer.py).
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Final, overload
from uuid import UUID

from supervisor import adapters
from supervisor.adapters.base import SyncAdapter
from supervisor.db.queries import inbox as inbox_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidEvent, InvalidJob
from supervisor.model.payload import check_name, check_text

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from supervisor.adapters.base import AsyncAdapter
    from supervisor.model.connections import AsyncUserConn, UserConn

__all__ = ["inbox"]

MAX_EVENT_ID_BYTES: Final = 512


@overload
def inbox(
    conn: UserConn, consumer: str, event_id: UUID | str, *, schema: str | None = None
) -> AbstractContextManager[bool]: ...
@overload
def inbox(
    conn: AsyncUserConn, consumer: str, event_id: UUID | str, *, schema: str | None = None
) -> AbstractAsyncContextManager[bool]: ...
def inbox(
    conn: UserConn | AsyncUserConn, consumer: str, event_id: UUID | str, *, schema: str | None = None
) -> AbstractContextManager[bool] | AbstractAsyncContextManager[bool]:
    """Open a block that gets True if *event_id* is new to *consumer*. The event is noted unless the block raises.

    Args:
        conn: Any connection that `enqueue` takes. An async connection needs `async with`.
        consumer: The name of what handles the event. Each consumer has an inbox of its own.
        event_id: A UUID, or any text of up to 512 bytes, that is unique among the events of this consumer. Usually it
            is the event's id, `ce-id`. If several sources give out ids that are not UUIDs, join source and id.
        schema: Where the inbox lives; SUPERVISOR_SCHEMA or "supervisor" when not given.

    An event is remembered for SUPERVISOR_KEEP_INBOX_DAYS. If it comes again after that, it counts as new.

    Raises:
        InvalidEvent: A value is bad; the error names the field. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated; its error aborted the transaction.
    """
    try:
        where = queue_schema(schema)
        name = check_name("consumer", consumer)
        known_as = str(event_id) if isinstance(event_id, UUID) else event_id
        check_text("event_id", known_as, max_bytes=MAX_EVENT_ID_BYTES)
    except InvalidJob as refused:
        raise InvalidEvent(refused.field, refused.reason) from None
    adapter = adapters.of(conn, InvalidEvent)
    if isinstance(adapter, SyncAdapter):
        return _entered(adapter, where, name, known_as)
    return _entered_async(adapter, where, name, known_as)


@contextmanager
def _entered(adapter: SyncAdapter, schema: str, consumer: str, event_id: str) -> Iterator[bool]:
    with adapter.block():
        yield adapter.run(inbox_sql.first_seen(schema, consumer, event_id))


@asynccontextmanager
async def _entered_async(adapter: AsyncAdapter, schema: str, consumer: str, event_id: str) -> AsyncIterator[bool]:
    async with adapter.block():
        yield await adapter.run(inbox_sql.first_seen(schema, consumer, event_id))
