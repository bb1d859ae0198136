"""Two-phase commit: a prepared transaction can add a job or an event, even while listeners wait."""

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_many, publish
from tests.support.database import Database


def somebody_waits(db: Database) -> None:
    """An idle supervisor and an idle relay wait for notifications."""
    db.execute("insert into supervisor.waiting (parent) values (1)")
    db.execute(
        "insert into supervisor.relay (id, name, host, pid, version, broker, state, waiting, expires_at)"
        " values (1, 'r', 'h', 1, '0', 'b', 'leading', true, clock_timestamp() + interval '1 hour')"
    )


def add(conn: psycopg.Connection) -> None:
    enqueue(conn, "k", {})
    enqueue(conn, "k", {}, ordering_key="o")
    enqueue_many(conn, [NewJob("k", {}, queue="b"), NewJob("k", {}, unique_key="u")])
    publish(conn, "t", {})


def test_a_transaction_that_enqueues_can_be_prepared_without_notifications(db: Database) -> None:
    somebody_waits(db)
    conn = db.connect(autocommit=False)
    add(conn)
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        conn.execute("prepare transaction 'told'")
    conn.rollback()
    conn.execute("set local pg_supervisor.notify = 'off'")
    add(conn)
    conn.execute("prepare transaction 'silent'")
    assert db.statuses() == {}
    db.execute("commit prepared 'silent'")
    assert db.statuses() == {"queued": 4}
    assert db.value("select count(*)::int from supervisor.outbox") == 1
