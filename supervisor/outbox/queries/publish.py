"""Operations that add checked events on a caller's connection (supervisor/core/db/sending.py).

    one    select ... publish(...)              one round trip
    many   select ... publish_many(jsonb)       one statement per part of a bulk

Elsewhere: checks (core/model/new_event.py); the caller of this module (core/client/publish.py); sending
(supervisor/core/adapters); the SQL functions (outbox/sql/publish.sql).
"""

from collections.abc import Sequence
from typing import Final

from supervisor.core.adapters.operation import Operation, RunAtomically
from supervisor.core.db.sending import send
lazy from supervisor.core.model.new_event import NewEvent

type PublishAnswer = tuple[int, str]

_PUBLISH_SQL: Final = """
select id, event::text
  from {schema}.publish(topic => %s::text, payload => %s::jsonb, key => %s::text, headers => %s::jsonb,
                        event_id => %s::uuid)
"""

_PUBLISH_MANY_SQL: Final = "select id, event::text from {schema}.publish_many(%s::jsonb) order by ord"


def add_event(schema: str, event: NewEvent) -> Operation[PublishAnswer]:
    """Add one event. Return (id, event id)."""
    args = event.topic, event.payload_json, event.key, event.headers_json, event.event_id_text
    [row] = yield from send(schema, _PUBLISH_SQL, *args)
    return row[0], row[1]


def add_events(schema: str, documents: Sequence[str]) -> Operation[list[PublishAnswer]]:
    """Add the events of the JSON arrays *documents*, all or none. Return (id, event id) of each, in their order."""

    def send_documents() -> Operation[list[PublishAnswer]]:
        answers: list[PublishAnswer] = []
        for document in documents:
            answers += [(row[0], row[1]) for row in (yield from send(schema, _PUBLISH_MANY_SQL, document))]
        return answers

    if len(documents) < 2:
        return (yield from send_documents())
    answers: list[PublishAnswer] = yield RunAtomically(send_documents())
    return answers
