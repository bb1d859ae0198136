"""Send a message to one job.

    send(conn, job, "reply", {"text": "yes"})      # in the transaction that stores the reply

In the handler, `await job.receive("reply")` returns the value.

Always true: the message counts when the caller's transaction commits, and not otherwise. The messages that one sender
sends for a topic, one after the other, are received in that order.

Elsewhere: the same for SQL (db/schema/functions/057_steps_messages.sql); receiving (durable/branches/waits.py); the
page for users (docs/messages.md).
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, overload

from supervisor import adapters
from supervisor.db.queries import messages as messages_sql
from supervisor.db.statements import queue_schema
from supervisor.model.job_options import Enqueued, check_int
from supervisor.model.payload import check_key, encode_value
from supervisor.model.steps import MAX_STEP_BYTES, MAX_STEP_NAME_BYTES
from supervisor.runtime.encryption import seal

if TYPE_CHECKING:
    from supervisor.adapters.protocols import AsyncUserConn, UserConn

__all__ = ["send"]


@overload
def send(
    conn: UserConn, job: Enqueued | int, topic: str, value: object = None, *, schema: str | None = None
) -> None: ...
@overload
def send(
    conn: AsyncUserConn, job: Enqueued | int, topic: str, value: object = None, *, schema: str | None = None
) -> Coroutine[Any, Any, None]: ...
def send(
    conn: UserConn | AsyncUserConn, job: Enqueued | int, topic: str, value: object = None, *, schema: str | None = None
) -> Coroutine[Any, Any, None] | None:
    """Send *value* to *job*, in the transaction that *conn* is in. It waits there until the job receives *topic*.

    This locks nothing of the job, and a message whose transaction is still open holds up no other. Messages are removed
    with their job. Those of a done job stay for up to a day, or for as long as its payload.

    Args:
        conn: Any connection that `enqueue` takes. With an async connection, await the answer.
        job: The answer of `enqueue`, or the job's id. It may have been enqueued in the same transaction.
        topic: Up to 512 bytes.
        value: Anything with a JSON form, up to 1 MiB. `Job.receive` returns it.
        schema: Where the queue lives; SUPERVISOR_SCHEMA or "supervisor" when not given.

    Raises:
        MessageRefused: The job has ended, is unknown, or has too many messages. The transaction can go on.
        InvalidJob: A value is bad; the error names the field. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where, job_id = queue_schema(schema), job.id if isinstance(job, Enqueued) else job
    check_int("job", job_id, 1, 2**63 - 1)
    check_key("topic", topic, MAX_STEP_NAME_BYTES)
    text = encode_value(value, field="value", max_bytes=MAX_STEP_BYTES)
    return adapters.of(conn).run(messages_sql.send(where, job_id, topic, seal(text)))
