"""Sends messages to jobs, and reads those that wait.

Elsewhere: the SQL functions (schema/functions/057_steps_messages.sql); receiving them (steps.py).
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.db.fetch import rows_sync
from supervisor.db.sending import ask
from supervisor.errors import MessageRefused
from supervisor.model.steps import MAX_MESSAGES
from supervisor.runtime import encryption

if TYPE_CHECKING:
    from psycopg import Connection

    from supervisor.adapters.operation import Operation

_MOST_SHOWN: Final = 100


class WaitingMessage(NamedTuple):
    """A message that its job has not received. `value` is JSON text, or its beginning if it is `cut`."""

    topic: str
    sent_at: datetime
    value: str
    cut: bool

    @property
    def line(self) -> str:
        """Its value for people."""
        return "(encrypted)" if self.value.startswith(encryption.START) else self.value + "…" * self.cut


class Mailbox(NamedTuple):
    """The first messages that wait for a job, and how many there are."""

    first: list[WaitingMessage]
    total: int


def send(schema: str, job_id: int, topic: str, value: str) -> Operation[None]:
    """Send *value* (JSON text) to a job. Raises MessageRefused."""
    [(refusal,)] = yield from ask(schema, "try_send", id=job_id, topic=topic, value=value)
    if refusal is not None:
        raise MessageRefused(job_id, refusal, MAX_MESSAGES)


def waiting(conn: Connection[Any], schema: str, job_id: int, *, chars: int | None = None) -> Mailbox:
    """The messages that a job has not received, with up to *chars* characters of each value."""
    found = rows_sync(conn, schema, "waiting_messages", id=job_id, most=_MOST_SHOWN, chars=chars)
    first = [WaitingMessage(topic, datetime.fromisoformat(at), value, cut) for topic, at, value, cut, _ in found]
    return Mailbox(first, found[0][-1] if found else 0)
