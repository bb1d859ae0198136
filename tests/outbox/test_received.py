"""What a consumer has received: an event is known by its source and its id together, as CloudEvents defines it."""

import json
from typing import Any

from tests.db.shared import db, own_db, shared_dbs, shares_db  # noqa: F401
from tests.support.database import Database

# ruff: noqa: F811 - the fixtures

pytestmark = shares_db

AT = "select supervisor.receive('c', %s, %s)"


def receive(db: Database, *events: tuple[str | None, str]) -> Any:
    """As every release's consumer calls it: how many (source, id) of these were new."""
    jobs = [{"kind": "k", "headers": {"event": {"topic": "t"} | ({"source": source} if source else {})}}
            for source, _ in events]  # fmt: skip
    return db.value(AT, [[event_id for _, event_id in events], json.dumps(jobs)])


def test_sources_may_share_ids_and_duplicates_are_dropped(db: Database) -> None:
    assert receive(db, ("/a", "1"), ("/b", "1"), ("/a", "1"), (None, "1")) == 3
    assert receive(db, ("/a", "1"), ("/b", "1"), (None, "1"), ("/a", "2")) == 1
    sources = db.rows("select headers -> 'event' ->> 'source' from supervisor.job order by id")
    assert sources == [("/a",), ("/b",), (None,), ("/a",)]
    long = "/" + "é" * 30_000
    assert receive(db, (long, "1"), (long + "x", "1"), (long, "1")) == 2
    assert receive(db, (long, "1"), (long + "x", "1")) == 0


def test_an_event_recorded_without_a_source_counts_for_every_source(db: Database) -> None:
    """Rows from before an upgrade have no source: what was handled then must not be handled again."""
    db.execute("insert into supervisor.inbox (consumer, event_id) values ('c', 'old'), ('other', 'new')")
    assert receive(db, ("/a", "old"), ("/b", "old"), (None, "old"), ("/a", "new")) == 1
    assert db.value("select supervisor.first_seen('c', 'new')") is False
    assert db.value("select supervisor.first_seen('c', 'newer')") is True
    assert receive(db, ("/a", "newer")) == 0
    assert db.rows("select event_id, source from supervisor.inbox where consumer = 'c' order by 1") == [
        ("new", "/a"), ("newer", None), ("old", None),
    ]  # fmt: skip


@own_db
def test_a_large_inbox_is_never_read_through(db: Database) -> None:
    """Plans are cached while the tables are empty."""
    conn = db.connect()
    scans = "select sum(seq_scan) from pg_stat_user_tables where relname in ('inbox', 'inbox_received')"
    conn.execute("select supervisor.first_seen('c', 'zeroth')")
    job = json.dumps([{"kind": "k"}])
    conn.execute(AT, [["first"], job])
    conn.execute(
        "insert into supervisor.inbox (consumer, event_id) select 'c', n::text from generate_series(1, 5000) n"
    )
    conn.execute("select pg_stat_force_next_flush()")
    before = conn.execute(scans).fetchone()
    for n in range(4990, 5010):
        conn.execute(AT, [[str(n)], job])
        conn.execute("select supervisor.first_seen('c', %s)", [f"{n}?"])
    conn.execute("select pg_stat_force_next_flush()")
    assert conn.execute(scans).fetchone() == before
    assert db.value("select count(*)::int from supervisor.job") == 10


def test_parked_events_of_two_sources_are_both_kept(db: Database) -> None:
    park = "select supervisor.park_received('c', 't', '1', 'why', '', %s, null, null)"
    for source in ("/a", "/b", "/a"):
        db.execute(park, [json.dumps({"source": source})])
    kept = db.rows("select headers ->> 'source' from supervisor.inbox_parked order by id")
    assert kept == [("/a",), ("/b",)]


def test_received_events_are_forgotten_with_the_others(db: Database) -> None:
    assert receive(db, ("/a", "1"), ("/a", "2")) == 2
    db.execute("insert into supervisor.inbox (consumer, event_id) values ('c', '3'), ('c', '4')")
    db.execute("update supervisor.inbox set seen_at = now() - interval '8 days' where event_id in ('1', '3')")
    assert db.value("select supervisor.tidy_outbox('7 days', '7 days', '7 days', 1000, true)") == 2
    assert db.rows("select event_id from supervisor.inbox order by 1") == [("2",), ("4",)]
