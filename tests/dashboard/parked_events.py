"""Parked events of the outbox, made without a relay."""

from supervisor import NewEvent, publish_many
from tests.support.database import Database


def park(db: Database, *events: NewEvent, error: str = "no stream takes the subject 'orders.created'") -> list[int]:
    """Parked events, as a relay leaves them; their ids."""
    ids = [event.id for event in publish_many(db.connect(), list(events))]
    db.execute(
        "with gone as (delete from supervisor.outbox where id = any(%s) returning *) insert into"
        " supervisor.outbox_parked (id, created_at, attempts, part, topic, key, event_id, payload, headers, last_error)"
        " select id, created_at, 10, part, topic, key, event_id, payload, headers, %s from gone",
        [ids, error],
    )
    return ids


def parked(db: Database) -> list[int]:
    return [row[0] for row in db.rows("select id from supervisor.outbox_parked order by id")]
