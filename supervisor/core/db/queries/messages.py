"""Sends messages to jobs, and reads those that wait.

Elsewhere: the SQL functions (workflows/sql/messages_send.sql); receiving them (workflows/queries/steps.py).
"""

from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import Connection

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.queries.lookups import job_with_key
from supervisor.core.db.sending import ask
from supervisor.core.model.steps import MAX_MESSAGES
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob, MessageRefused

_MAX_SHOWN: Final = 100


class WaitingMessage(NamedTuple):
    """A message that its job has not received. `value` is JSON text, or its beginning if it is `cut`."""

    topic: str
    sent_at: datetime
    value: str
    cut: bool

    @property
    def line(self) -> str:
        """The value, formatted for display."""
        return "(encrypted)" if self.value.startswith(encryption.START) else self.value + "…" * self.cut


class Mailbox(NamedTuple):
    """The first messages that wait for a job, and how many there are."""

    first: list[WaitingMessage]
    total: int


class UnreceivedCount(NamedTuple):
    """The number of messages on one topic that a finished job never received."""

    id: int
    status: str
    topic: str
    messages: int


def send(schema: str, job: int | str, topic: str, value: str, unset: str | None = None) -> Operation[None]:
    """Send *value* and its note (JSON text) to the job with this id or unique key. Raises MessageRefused."""
    job_id = (yield from job_with_key(schema, job)) if isinstance(job, str) else job
    if job_id is None:
        raise MessageRefused(None, "unknown", MAX_MESSAGES)
    [(refusal,)] = yield from ask(schema, "try_send", id=job_id, topic=topic, value=value, unset=unset)
    if refusal is not None:
        raise MessageRefused(job_id, refusal, MAX_MESSAGES)


def send_or_start(
    schema: str, job: str, topic: str, value: str, unset: str | None = None
) -> Operation[tuple[int, bool]]:
    """Send *value* to *job*, an element of a bulk. Return its id, and whether it was added. Raises MessageRefused."""
    [(job_id, created, refusal)] = yield from ask(
        schema, "try_send_or_start", job=job, topic=topic, value=value, unset=unset
    )
    if refusal is not None:
        raise MessageRefused(job_id, refusal, MAX_MESSAGES)
    return job_id, created


def move_unreceived(schema: str, source_id: int, target_id: int) -> Operation[int]:
    """Move the messages that job *source_id* has left, and return their number. Raises InvalidJob, MessageRefused."""
    [(moved, refusal)] = yield from ask(schema, "hand_on_messages", ended=source_id, to=target_id)
    if refusal == "living":
        raise InvalidJob("job", f"{source_id} has not finished, and may still receive its messages: cancel it first")
    if refusal is not None:
        raise MessageRefused(target_id, refusal, MAX_MESSAGES)
    return int(moved)


class ListedMessage(NamedTuple):
    """A message that can be discarded. *state* is received or waiting, and *value* the start of its JSON."""

    message: int
    topic: str
    state: str
    value: str


def list_messages(conn: Connection[Any], schema: str, job_id: int) -> list[ListedMessage]:
    """List the latest messages that the job has received, and the first ones that wait."""
    rows = rows_sync(conn, schema, "listed_messages", id=job_id, most=1000) if 0 < job_id < 2**63 else []
    return [ListedMessage(*row) for row in rows]


def discard(conn: Connection[Any], schema: str, job_id: int, message: int) -> tuple[str, str | None]:
    """Delete a message. Return the outcome and the step of `discard_message` in workflows/sql/repair.sql."""
    if not 0 < job_id < 2**63:
        return "unknown", None
    [(outcome, step)] = rows_sync(conn, schema, "discard_message", id=job_id, message=message)
    return outcome, step


def note_sent(conn: Connection[Any], schema: str, field: str, name: str, job_id: int | None) -> None:
    """Record in the event history that this connection's user has sent a "signal", or a message on a "topic"."""
    rows_sync(conn, schema, "note_sent", field=field, name=name, id=job_id)


def unreceived(conn: Connection[Any], schema: str, limit: int) -> list[UnreceivedCount]:
    """List the unreceived messages of finished jobs, the latest job first."""
    return [UnreceivedCount(*row) for row in rows_sync(conn, schema, "unreceived_messages", most=limit)]


def read_mailbox(conn: Connection[Any], schema: str, job_id: int, *, chars: int | None = None) -> Mailbox:
    """The messages that a job has not received, with up to *chars* characters of each value."""
    rows = rows_sync(conn, schema, "waiting_messages", id=job_id, most=_MAX_SHOWN, chars=chars)
    first = [
        WaitingMessage(topic, datetime.fromisoformat(at), value, is_truncated)
        for topic, at, value, is_truncated, _ in rows
    ]
    return Mailbox(first, rows[0][-1] if rows else 0)
