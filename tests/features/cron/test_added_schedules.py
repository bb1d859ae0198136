"""Schedules that an application adds while the service runs: what is stored, what fires, and what many of them cost.

Elsewhere: entries of handlers (test_sql.py); on each kind of connection (tests/adapters/test_every_connection.py).
"""

import json
from typing import Any
from unittest.mock import ANY

import psycopg
import pytest

from supervisor import handler
from supervisor.core.db.statements import statement
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob, InvalidSchedule
from supervisor.schedules import add_schedule, remove_schedule, run_schedule, schedules, set_schedule
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.plans import buffers
from tests.support.queue import stored
from tests.support.schedules import declare, due_now, entry, look

pytestmark = shares_db


def test_a_schedule_for_each_customer(db: Database) -> None:
    @handler("report.daily", priority=7, start_within=60)
    def report(customer: int) -> None: ...

    conn = db.connect(autocommit=False)
    assert add_schedule(conn, "report:42", report, {"customer": 42}, cron="@daily", tz="Asia/Tokyo", queue="slow")
    conn.rollback()
    with pytest.raises(InvalidJob, match="options as keywords of add_schedule"):
        add_schedule(conn, "report:42", report.at(tags=["a"]), {"customer": 42}, cron="@daily")
    assert schedules(conn) == []
    assert add_schedule(conn, "report:42", report, {"customer": 42}, cron="@daily", tz="Asia/Tokyo", queue="slow")
    assert add_schedule(conn, "other", "k", cron="0 9 * * mon", missed="skip", headers={"h": 1}, timeout=5)
    conn.commit()
    db.execute("update supervisor.schedule set next_at = '2030-01-01+00'")
    assert not add_schedule(conn, "report:42", report, {"customer": 43}, cron="@daily", tz="Asia/Tokyo")
    conn.commit()
    [one] = schedules(conn, prefix="report:")
    assert (one.cron, one.tz, one.state, one.added_at is None) == ("0 0 * * *", "Asia/Tokyo", "open", False)
    assert one.next_at is not None, "it keeps its next tick"
    assert not add_schedule(conn, "report:42", report, {"customer": 43}, cron="@hourly")
    assert schedules(conn, prefix="report:")[0].next_at is None
    # The handler's options apply when the job is added.
    conn.execute("insert into supervisor.handler values ('report.daily', %s)", [json.dumps(report.declared)])
    job = run_schedule(conn, "report:42", by="ann").id
    other = run_schedule(conn, "other").id
    conn.commit()
    row = stored(db, job)
    assert (row["payload"], row["priority"], row["queue"]) == ({"customer": 43}, 7, "default")
    assert row["headers"] == {"schedule": "report:42", "run_by": "ann", "tick": ANY}
    assert db.value("select start_by is not null from supervisor.job where id = %s", [job])
    assert stored(db, other)["headers"] == {"h": 1, "schedule": "other", "run_by": None, "tick": ANY}
    assert stored(db, other)["timeout"] == "00:00:05"
    assert [remove_schedule(conn, "report:42") for _ in range(2)] == [True, False]
    conn.commit()
    assert stored(db, job)["status"] == "queued"


def test_handlers_and_applications_keep_their_own_entries(db: Database) -> None:
    conn = db.connect()
    declare(db, entry("k"))
    add_schedule(conn, "mine", "k", cron="* * * * * *")
    for command in ("add_schedule('k', 'k', '@x')", "add_schedule('k', 'k', '* * * * *')", "remove_schedule('k')"):
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"declares|cron has"):
            conn.execute(f"select supervisor.{command}".encode())
    with pytest.raises(InvalidSchedule, match="name: 'k' is a schedule that a handler declares"):
        add_schedule(conn, "k", "k", cron="* * * * *")
    # A release without the handler's entry retires that one; one that declares the name later leaves it alone.
    assert declare(db) == {"k"}
    assert declare(db, entry("mine", cron="0 0 1 1 *")) == set()
    set_schedule(conn, "mine", missed=3)
    found = look(db)["mine"]
    assert (found.cron, found.missed, found.can_fire) == ("* * * * * *", 3, True)
    assert due_now(db, "mine").name == "mine"


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"cron": "* * *"}, "cron"),
        ({"tz": "Mars"}, "tz"),
        ({"missed": -1}, "missed"),
        ({"name": ""}, "name"),
        ({"priority": 101}, "priority"),
        ({"concurrency_limit": 1}, "concurrency_key"),
        ({"payload": {"x": "y" * 20_000}}, "payload"),
    ],
)
def test_an_invalid_schedule_is_refused_and_the_transaction_stays_usable(
    db: Database, given: dict[str, Any], field: str
) -> None:
    conn = db.connect(autocommit=False)
    conn.execute("select 1")
    arguments: dict[str, Any] = {"name": "n", "kind": "k", "cron": "* * * * *", **given}
    with pytest.raises((InvalidSchedule, InvalidJob)) as refused:
        add_schedule(conn, **arguments)
    assert refused.value.field == field
    assert schedules(conn) == []


@pytest.mark.parametrize(
    ("call", "text"),
    [
        ("'n', 'k', '* * * * *', options => '{\"delay\": 5}'", "options must not have run_at, delay"),
        ("'n', 'k', '* * * * *', options => '{\"priority\": 101}'", "priority is 101, must be -100 to 100"),
        ("'n', 'k', '* * * * *', options => '{\"start_within\": 0}'", "start_within must be above 0"),
        ("'n', 'k', '* * * * *', '[]'", "payload must be a JSON object, not array"),
        ("'n', null, '* * * * *'", "kind must be 1 to 128 bytes long, not null"),
        ("'n', 'k', '* * * * *', tz => 'posix/UTC'", "tz is 'posix/UTC', which is not a known time zone"),
        ("'n', 'k', null", "cron, tz, missed and options must not be null"),
    ],
)
def test_sql_explains_an_invalid_schedule(db: Database, call: str, text: str) -> None:
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=text):
        db.connect().execute(f"select supervisor.add_schedule({call})".encode())


def test_payloads_are_encrypted_where_there_are_keys(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_is_read", True)
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring("b2xkIGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4="))
    conn = db.connect()
    add_schedule(conn, "n", "k", {"secret": 4711}, cron="* * * * *")
    job = run_schedule(conn, "n").id
    assert db.value("select payload::text from supervisor.schedule") == json.dumps(stored(db, job)["payload"])
    assert json.loads(encryption.unseal(json.dumps(stored(db, job)["payload"]))) == {"secret": 4711}


@own_db
def test_a_check_reads_few_of_many_schedules(db: Database) -> None:
    db.execute(
        "insert into supervisor.schedule (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes,"
        " payload, next_at, added_at) select 'n' || n, 'k', '0 0 * * *', 'UTC', 1, 'default', 0, 20, 3, '{}',"
        " now() + interval '1 hour' + n * interval '1 s', now() from generate_series(1, 20000) n"
    )
    conn = db.connect()
    conn.execute("analyze supervisor.schedule")
    text = statement("open_schedules", "supervisor")
    assert list(look(db)) == ["n1"]
    assert buffers(conn, lambda conn: conn.execute(text, {"most": 1000})) < 30


@own_db
@pytest.mark.parametrize("analyzed", [False, True])
def test_firing_one_schedule_does_not_read_all_that_are_due_with_it(db: Database, analyzed: bool) -> None:
    db.execute("select supervisor.add_schedule('n' || n, 'k', '* * * * *') from generate_series(1, 500) n")
    if analyzed:
        db.execute("analyze supervisor.schedule")
    db.execute("update supervisor.schedule set next_at = '2020-01-01'")
    revision = db.value("select revision from supervisor.schedule where name = 'n500'")
    conn = db.connect(autocommit=False)

    fire = "select job from supervisor.fire_ticks('n500', %s, '2020-01-01', '{2020-01-01}', 0, now())"
    assert conn.execute(fire, [revision]).fetchall() == [(1,)]

    read = "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'schedule'"
    assert conn.execute(read).fetchone()[0] < 10
