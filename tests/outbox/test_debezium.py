"""What the database does for Debezium, on real slots that SQL reads. The engine itself runs in tests/debezium."""

import json
import struct
from typing import Any

import psycopg
import pytest
from psycopg.types.json import Jsonb

from supervisor import NewEvent, publish, publish_many
from supervisor.outbox.debezium import HEADERS, NAME_PATTERN, PACKED_HEADER, default_name, unpack_headers
from supervisor.outbox.driver import split_headers
from supervisor.outbox.event import Event
from supervisor.outbox.queries import debezium as debezium_sql
from supervisor.outbox.queries import operator as outbox_sql
from supervisor.outbox.queries.debezium import SwitchRefused
from supervisor.tools.doctor import Level, Thresholds
from tests.doctor.conftest import Patient
from tests.outbox.commands import answer, command, park
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.logical import db, logical_servers
from tests.support.roles import Roles
from tests.support.servers import ROLE

pytestmark = pytest.mark.slow

__all__ = ["db", "logical_servers"]


def test_the_preparation_works_without_a_superuser_where_a_role_gives_replication(db: Database) -> None:
    """As on RDS: the administrator may create roles and owns the schema, but cannot give the attribute."""
    with psycopg.connect(db.server.superuser_conninfo(db.name)) as conn, conn.transaction(force_rollback=True):
        conn.execute(f"create role master createrole in role {ROLE}; create role rds_replication admin master")
        conn.execute("set local role master")
        for _ in range(2):
            conn.execute(debezium_sql.setup_script(db.schema, "managed", db.name).encode())
        assert conn.execute("select pg_has_role('managed', 'rds_replication', 'member')").fetchone() == (True,)


class Slot:
    """The publication and the slot of a connector."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._admin(debezium_sql.setup_script(db.schema, "cdc", db.name))
        self.create()

    def create(self) -> None:
        self._admin("select pg_create_logical_replication_slot('cdc', 'pgoutput')")

    def drop(self) -> None:
        self._admin("select pg_drop_replication_slot('cdc')")

    def beat(self) -> None:
        self._db.execute(debezium_sql.heartbeat_statement(self._db.schema, "cdc"))

    def read(self) -> list[dict[str, Any]]:
        """Confirm all of the log, between two heartbeats. Returns the events that were in it."""
        self.beat()
        changes = self._admin(
            "select data from pg_logical_slot_get_binary_changes("
            "'cdc', null, null, 'proto_version', '1', 'publication_names', 'cdc')"
        )
        self.beat()
        # An insert of three columns; the last is the message.
        inserts = [data for (data,) in changes if struct.unpack_from("!c5xh", data) == (b"I", 3)]
        return [json.loads(data[data.index(b'{"op"') :])["after"] for data in inserts]

    def topics(self) -> list[str]:
        return [event["topic"] for event in self.read()]

    def _admin(self, statement: str) -> list[Any]:
        return self._db.server.execute(statement, self._db.name)


@pytest.fixture
def slot(db: Database) -> Slot:
    """A slot that is ready for the switch."""
    made = Slot(db)
    made.read()
    return made


def switch(db: Database) -> int:
    return debezium_sql.use_debezium(db.connect(), db.schema, source="/it's ü", max_bytes=2000)


def relay_reads(db: Database) -> list[str]:
    """The topics that a relay of any release gets after a heartbeat."""
    db.execute("select supervisor.lead_parts(1, 'r', 'h', 1, 'v', 'b', 'leading', false, '{}', 600)")
    rows = db.rows(
        "select topic from supervisor.read_outbox(array(select generate_series(0, 63))::smallint[],"
        " array_fill(-1::bigint, '{64}'), 99, 99, '{}', null, 99) where id is not null order by id"
    )
    return [row[0] for row in rows]


@pytest.mark.pg("15", "18")
def test_events_of_every_producer_pass_through_the_log(db: Database, slot: Slot, roles: Roles) -> None:
    db.server.execute("create publication everything for all tables", db.name)
    with psycopg.connect(roles.login("producer"), autocommit=True) as conn:
        publish(conn, "waiting", key="k")
        assert slot.read() == []
        with conn.transaction():
            conn.execute("set transaction isolation level repeatable read; select 1")
            assert switch(db) == 1
            one = publish(conn, "old-snapshot", key="k")
        with conn.transaction(force_rollback=True):
            publish(conn, "undone")
        many = publish_many(conn, [NewEvent("a"), NewEvent("b")])
    db.execute("insert into supervisor.outbox (topic) values ('raw')")
    events = slot.read()
    assert [event["topic"] for event in events] == ["waiting", "old-snapshot", "a", "b", "raw"]
    assert [event["h_ce_id"] for event in events[1:4]] == [str(made.event_id) for made in (one, *many)]
    assert [made.id - one.id for made in many] == [2, 3]
    assert db.rows("select id from supervisor.outbox union select id from supervisor.outbox_log") == []
    with psycopg.connect(roles.login("operator"), autocommit=True) as conn:
        assert debezium_sql.state(conn, db.schema)
        with pytest.raises(SwitchRefused, match="only the owner"):
            debezium_sql.use_relay(conn, db.schema)


def test_serializable_publishers_do_not_conflict(db: Database, slot: Slot) -> None:
    switch(db)
    both = [db.connect(autocommit=False) for _ in range(2)]
    for conn in both:
        conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    for conn in both * 2:
        publish(conn, "t", key="k")
    for conn in both:
        conn.commit()
    assert len(slot.read()) == 4


def test_a_consumer_gets_the_headers_that_a_relay_would_send(db: Database, slot: Slot) -> None:
    switch(db)
    given: dict[str, object] = {name.replace("ce_", "CE-"): "x" for name in HEADERS if name != "content-type"}
    given |= {"ce-Region": "ü", "n": 1.5, "yes": True, "none": None, "lines": "a\nb"}
    event_id = db.value("select event::text from supervisor.publish('t', headers => %s)", [Jsonb(given)])
    publish(db.connect(), "t")
    event, plain = slot.read()
    sent = {name: event[f"h_{name}"].encode() for name in (*HEADERS, PACKED_HEADER)}
    relayed = Event(1, 0, "t", None, event_id, b"", json.dumps(given), 0.0, 0)
    assert split_headers(unpack_headers(sent)) == (relayed.attributes("/"), relayed.extras())
    assert not set(json.loads(sent[PACKED_HEADER])) & set(HEADERS)
    assert plain["h_ce_source"] == "/it's ü"
    for foreign in (None, b"[1]", b"\xff", b"[" * 100_000):
        assert unpack_headers({PACKED_HEADER: foreign}) == {PACKED_HEADER: foreign}


def test_an_event_that_would_stop_the_connector_never_reaches_the_log(db: Database, slot: Slot) -> None:
    conn = db.connect()
    publish(conn, "a/b")
    with pytest.raises(SwitchRefused, match="waiting event: 'a/b' is not a valid Kafka topic"):
        switch(db)
    assert db.rows("delete from supervisor.outbox returning topic") == [("a/b",)]
    switch(db)
    with pytest.raises(psycopg.DataError, match="not a valid Kafka topic"):
        publish(conn, "a/b")
    with pytest.raises(psycopg.DataError, match=r"it has 2\d\d\d bytes .* the limit is 2000"):
        publish(conn, "t", {"text": "ü" * 1000})
    assert slot.read() == []


def test_a_switch_that_could_lose_or_overtake_events_is_refused(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(why: str) -> None:
        with pytest.raises(SwitchRefused, match=why):
            switch(db)
        assert db.rows("select supervisor.debezium_mode()") == []

    refused("no connector has sent a heartbeat")
    slot = Slot(db)
    slot.beat()
    refused("has confirmed no heartbeat")
    slot.read()
    slot.drop()
    refused("has no replication slot cdc")
    slot.create()
    park(db, 1)
    refused("overtake the parked ones")
    db.execute("delete from supervisor.outbox_parked")
    with db.connect(autocommit=False) as conn, monkeypatch.context() as patch:
        patch.setattr(debezium_sql, "LOCK_WAIT_MS", 50)
        publish_many(conn, [NewEvent(topic, key="k") for topic in "abcdefg"])
        refused("did not end within")
    monkeypatch.setattr(debezium_sql, "MAX_MOVED_EVENTS", 2)
    assert relay_reads(db) == list("abcdefg")
    refused("more than 2 events wait for a running relay")

    db.execute("select supervisor.relay_gone(1)")
    assert db.rows("select * from supervisor.use_debezium('/', 2000, 2)") == [(2, False)]  # and the command dies
    assert relay_reads(db) == []
    db.execute("select supervisor.relay_gone(1)")
    assert switch(db) == 5
    assert slot.topics() == list("abcdefg")


@pytest.mark.parametrize("end", ["read", "drop"])
def test_relays_wait_for_the_events_in_the_log(db: Database, slot: Slot, end: str) -> None:
    switch(db)
    conn = db.connect()
    publish(conn, "first", key="k")
    debezium_sql.use_relay(conn, db.schema)
    publish(conn, "second", key="k")
    assert [relay_reads(db) for _ in range(3)] == [[], [], []]
    if end == "read":
        Patient(db).finds("debezium", Level.PROBLEM, "not connected", "relays wait")
        assert slot.topics() == ["first"]
    else:
        slot.drop()
    assert relay_reads(db) == ["second"]


def test_events_stay_in_the_table_while_the_log_would_lose_them(db: Database, slot: Slot) -> None:
    switch(db)
    conn, patient = db.connect(), Patient(db)
    slot.drop()
    publish(conn, "no-slot", key="k")
    patient.finds("debezium", Level.PROBLEM, "no replication slot cdc", "stay in the outbox")
    slot.create()
    publish(conn, "behind", key="k")
    assert (switch(db), slot.topics()) == (2, ["no-slot", "behind"])

    db.server.execute("alter publication cdc drop table supervisor.outbox_log", db.name)
    publish(conn, "no-publication")
    patient.is_cured_of("debezium", Level.PROBLEM, "no publication cdc")
    assert (switch(db), slot.topics()) == (1, ["no-publication"])

    db.server.execute("alter system set max_slot_wal_keep_size = 0")
    db.server.restart()
    for statement in ("select pg_switch_wal()", "checkpoint") * 2:
        db.server.execute(statement)
    db.server.execute("alter system reset max_slot_wal_keep_size")
    db.server.reload()
    publish(db.connect(), "lost-slot")
    patient.is_cured_of("debezium", Level.PROBLEM, "has lost its write-ahead log")
    assert relay_reads(db) == ["lost-slot"]


def test_the_doctor_names_why_a_connected_connector_does_not_deliver(db: Database, slot: Slot) -> None:
    patient = Patient(db)
    with psycopg.connect(db.server.superuser_conninfo(db.name, replication="database"), autocommit=True) as reader:
        reader.pgconn.exec_(b"START_REPLICATION SLOT cdc LOGICAL 0/0 (proto_version '1', publication_names 'cdc')")
        patient.is_cured_of("debezium", Level.NOTE, "is ready")
        db.server.execute("alter publication cdc set (publish = 'update')", db.name)
        publish(db.connect(), "t")
        db.server.execute("alter publication cdc set (publish = 'insert')", db.name)
        patient.is_cured_of("debezium", Level.PROBLEM, "does not include the heartbeats")
        slot.beat()
        patient.is_cured_of("debezium", Level.PROBLEM, "1 event stayed")
        db.execute("update supervisor.outbox_connector set confirmed_at = now() - interval '1 hour'")
        patient.finds("debezium", Level.PROBLEM, "has not confirmed anything from the last")
        assert (outbox_sql.state(db.connect(), db.schema).oldest_s or 0) >= 3600  # what the alert on lag reads
        db.execute("update supervisor.outbox_connector set beat_at = confirmed_at")
        patient.finds("debezium", Level.PROBLEM, "has sent no heartbeat for")
        assert (
            "heartbeats" in patient.finds("slots", Level.WARNING, "is in use", limits=Thresholds(slot_bytes=1)).remedy
        )
        reader.close()


def test_the_commands_keep_the_name_and_the_limit(db: Database, slot: Slot) -> None:
    switch(db)
    assert answer(db, "outbox", "debezium")["config"]["slot.name"] == "cdc"
    assert answer(db, "outbox", "switch", "debezium")["debezium"]["max_bytes"] == 2000
    assert "events go to Debezium: cdc is not connected" in command(db, "outbox", "status")[1]
    for words in (
        ["debezium", "--name", "A'"],
        ["debezium", "--header", "a:b"],
        ["switch", "relay", "--max-bytes=1000"],
    ):
        assert command(db, "outbox", *words)[0] == 2, words
    with pytest.raises(psycopg.OperationalError, match="events go to connector cdc, not to other"):
        db.execute(debezium_sql.heartbeat_statement(db.schema, "other"))


def test_the_dashboard_does_not_ask_for_a_relay(db: Database, slot: Slot) -> None:
    switch(db)
    with Dashboard(db) as dashboard:
        text = dashboard.get("/outbox").text
    assert "<code>cdc</code> is not connected" in text
    assert "No relay is running" not in text


def test_each_outbox_of_a_server_gets_a_name_of_its_own() -> None:
    places = [("a_b", "c"), ("a", "b_c"), ("a-b", "c"), ("A_b", "c"), ("ü" * 31, "c"), ("x" * 63, "c"), ("x" * 63, "d")]
    names = {default_name(*place) for place in places}
    assert len(names) == len(places)
    assert all(map(NAME_PATTERN.fullmatch, names))
