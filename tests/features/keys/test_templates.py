"""Braces in keys are filled from the job's arguments, by one rule, whichever way the job is added."""

import json
from typing import Any

import psycopg
import pytest
from cryptography.fernet import Fernet

from supervisor import Cron, Handler, NewJob, enqueue, enqueue_many, handler
from supervisor.core.client.enqueueing import COPY_ABOVE
from supervisor.core.model.keys import KEYS, arguments_of_call, fill_keys
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidHandler, InvalidJob, InvalidSchedule
from supervisor.schedules import add_schedule, run_schedule
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.declarations import USUAL, declare
from tests.support.key_templates import (
    IN_PYTHON,
    IN_SQL,
    PAYLOADS,
    stored_as,  # noqa: F401
)
from tests.support.registry import own_registry  # noqa: F401

pytestmark = shares_db

LIMITS: dict[str, Any] = {"concurrency_limit": 2, "rate_limit": 5, "rate_period": 1}
TEMPLATES: dict[str, Any] = {name: f"{name[0]}:{{account}}/{{region}}" for name in KEYS}


@pytest.fixture
def sync(db: Database) -> Handler[...]:
    @handler("keys.sync", **TEMPLATES, **LIMITS)
    def sync(account: int | str, region: str = "eu") -> None: ...

    declare(db, {sync.kind: sync.declared})
    return sync


def keys(db: Database) -> list[tuple[str, ...]]:
    return db.rows(f"select {', '.join(KEYS)} from supervisor.jobs order by id")


def made_of(*values: str) -> list[tuple[str, ...]]:
    return [tuple(f"{name[0]}:{value}" for name in KEYS) for value in values]


@pytest.mark.usefixtures("stored_as")
@pytest.mark.parametrize("way", IN_PYTHON)
def test_every_way_in_python_fills_every_key(db: Database, sync: Handler[...], way: str) -> None:
    conn = db.connect()
    for payload in PAYLOADS:
        IN_PYTHON[way](conn, sync, payload)
    assert keys(db) == made_of("1/eu", "{region}/us")


@pytest.mark.parametrize("call", IN_SQL)
def test_every_way_in_sql_fills_every_key_or_refuses(db: Database, sync: Handler[...], call: str) -> None:
    for payload in PAYLOADS:
        db.execute(f"select from supervisor.{call}", [json.dumps(payload)])
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"unique_key: \{account\} cannot be filled.*lacks"):
        db.execute(f"select from supervisor.{call}", ["{}"])
    assert keys(db) == made_of("1/eu", "{region}/us")


@pytest.mark.usefixtures("stored_as")
def test_keys_of_a_single_job_are_filled_too_and_each_job_of_a_bulk_enqueue_has_its_own(db: Database) -> None:
    @handler("keys.plain")
    def plain(account: int, region: str = "eu") -> None: ...

    conn = db.connect()
    plain.at(**TEMPLATES, **LIMITS).enqueue_many(conn, [{"account": 1}, {"account": 2}])
    enqueue(conn, "unknown", {"account": 3, "region": "x"}, **TEMPLATES, **LIMITS)
    enqueue_many(conn, [NewJob("unknown", {"account": 4, "region": "x"}, **TEMPLATES, **LIMITS)])
    add_schedule(conn, "one", plain, {"account": 5}, cron="@daily", **TEMPLATES, **LIMITS)
    run_schedule(conn, "one")
    assert keys(db) == made_of("1/eu", "2/eu", "3/x", "4/x", "5/eu")


def test_a_large_bulk_enqueue_with_all_four_options_keeps_the_keys_of_its_handler(db: Database) -> None:
    declare(db, {"one": {"unique_key": "one"}})
    enqueue_many(db.connect(), [NewJob("one", **USUAL)] * (COPY_ABOVE + 1))
    assert db.value("select count(*) from supervisor.job") == 1


def test_a_handler_in_this_process_takes_no_key_from_an_older_declaration(db: Database, sync: Handler[...]) -> None:
    declare(db, {"keys.newer": sync.declared})

    @handler("keys.newer")
    def newer(customer: int) -> None: ...

    newer.enqueue(db.connect(), 1)
    newer.enqueue_many(db.connect(), [{"customer": 1}])
    assert keys(db) == [(None,) * len(KEYS)] * 2


def test_on_conflict_counts_for_a_key_that_the_handler_declares(db: Database, sync: Handler[...]) -> None:
    enqueue(db.connect(), sync.kind, {"account": 1})
    enqueue(db.connect(), sync.kind, {"account": 1}, priority=7, on_conflict="replace")
    assert db.rows("select priority from supervisor.job") == [(7,)]


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("k:{a}:{a}", '"ü\\\\1%"', "k:ü\\1%:ü\\1%"),
        ("k:{a}", "true", "k:true"),
        ("k:{a}", "null", "k:"),
        ("k:{a}", "100.0", "k:100"),
        ("k:{a}", "-0.0", "k:0"),
        ("k:{a}", "1.50e-7", "k:0.00000015"),
        ("k:{a}", "1e+22", f"k:{10**22}"),
        ("{{a}}{", "7", "{7}{"),
        ('{b}:{}:{"a": 1}:{b:1}:{b.c}', "7", '{b}:{}:{"a": 1}:{b:1}:{b.c}'),
        ("k:{a:05d}", "7", InvalidJob("unique_key", "only the name of an argument")),
        ("k:{a!r}", "7", InvalidJob("unique_key", "only the name of an argument")),
        ("k:{a}", f'"{"é" * 600}"', f"k:{'é' * 198}#"),
        ("k:{a}", "[1]", InvalidJob("unique_key", "with a list or an object")),
        ("k:{a.id}:{a.b.c}", '{"id": 1.0, "b": {"c": "ü"}}', "k:1:ü"),
        ("k:{a.id}", "null", "k:"),
        ("k:{a.id}", "{}", InvalidJob("unique_key", "lacks this field")),
        ("k:{a.0}", "[1]", InvalidJob("unique_key", "lacks this field")),
        ("k:{a.id}", '{"id": {}}', InvalidJob("unique_key", "with a list or an object")),
        ("k:{a.id:3}", '{"id": 1}', InvalidJob("unique_key", "only the name of an argument")),
        ("k:{a[id]}", '{"id": 1}', InvalidJob("unique_key", "only the name of an argument")),
        ("{a}", '""', InvalidJob("unique_key", "is empty")),
    ],
)
def test_python_and_sql_make_the_same_key(db: Database, key: str, value: str, expected: str | InvalidJob) -> None:
    payload = f'{{"a": {value}}}'
    call = "select id from supervisor.enqueue('k', %s::jsonb, unique_key => %s)"
    if isinstance(expected, InvalidJob):
        with pytest.raises(InvalidJob, match=expected.reason):
            fill_keys({"unique_key": key}, payload, {})
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=expected.reason):
            db.execute(call, [payload, key])
        return
    db.execute(call, [payload, key])
    made = fill_keys({"unique_key": key}, payload, {})["unique_key"]
    assert db.value("select unique_key from supervisor.job") == made
    assert (made[:-64] if expected.endswith("#") else made) == expected


@pytest.mark.parametrize("payload", ['{"args": [1, 2]}', '{"args": [1], "kwargs": {"b": 2}}', '{"kwargs": {"a": 1}}'])
def test_arguments_of_a_call_are_found_by_position_name_or_default(db: Database, payload: str) -> None:
    def target(context: object, a: int, b: int = 2, *rest: int, c: int = 3) -> None: ...

    declared = {"unique_key": "{a}{b}{c}", "arguments": arguments_of_call(target, 1)}
    declare(db, {"task": declared})
    db.execute("select from supervisor.enqueue('task', %s::jsonb)", [payload])
    assert (
        db.value("select unique_key from supervisor.job")
        == NewJob("task", payload).filled(declared).unique_key
        == "123"
    )


def test_an_unfillable_template_is_refused_when_declared_or_scheduled(
    db: Database, sync: Handler[...], monkeypatch: pytest.MonkeyPatch
) -> None:
    def takes(account: int) -> None: ...

    for key in ("{account}:{regoin}", "{account.id}", "{account:05d}", "{billing}:lock"):
        with pytest.raises(InvalidHandler, match=r"ordering_key.*braces must hold the name of an argument"):
            handler("keys.wrong", ordering_key=key)(takes)
    monkeypatch.setattr("supervisor.core.features.cron.api.registry", dict)  # a producer without the handler
    with pytest.raises(InvalidSchedule, match=r"unique_key.*\{account\} cannot be filled"):
        add_schedule(db.connect(), "one", sync.kind, {}, cron="@daily")


def test_an_encrypted_payload_whose_keys_nobody_has_filled_is_refused(db: Database, sync: Handler[...]) -> None:
    sealed = encryption.Keyring(Fernet.generate_key().decode()).seal('{"account": 1}')
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="from an encrypted payload"):
        db.execute("select from supervisor.enqueue('keys.sync', %s::jsonb)", [sealed])


@pytest.mark.parametrize("payload", ["{}", '{"tenant": [1]}', "encrypted"])
def test_a_fair_key_that_cannot_be_filled_warns_and_refuses_no_job(db: Database, payload: str) -> None:
    declare(db, {"mail": {"fair_key": "{tenant}", "arguments": {"tenant": {}}}})
    if payload == "encrypted":  # as a producer of release 0.2.0 sends it
        payload = encryption.Keyring(Fernet.generate_key().decode()).seal('{"tenant": 1}')
    else:
        with pytest.warns(RuntimeWarning, match="cannot be filled"):
            assert fill_keys({"fair_key": "{tenant}"}, payload, {"tenant": {}}) == {"fair_key": "{tenant}"}
    conn = db.connect()
    said: list[str] = []
    conn.add_notice_handler(lambda notice: said.append(f"{notice.severity} {notice.message_primary}"))
    conn.execute("select supervisor.enqueue('mail', %s::jsonb)", [payload])
    conn.execute("select supervisor.enqueue_many(%s::jsonb)", [f'[{{"kind": "mail", "payload": {payload}}}]'])
    assert [one.partition(" cannot")[0] for one in said] == [
        "WARNING fair_key: {tenant}",
        "WARNING job 1: fair_key: {tenant}",
    ]
    enqueue(conn, "mail", {"tenant": None})
    assert db.rows("select fair_key from supervisor.jobs") == [("{tenant}",)] * 3


def test_each_cron_entry_of_a_handler_has_its_own_keys() -> None:
    entries = [Cron("@daily", name=f"n{n}", payload={"account": n}) for n in (1, 2)]

    @handler("keys.cron", unique_key="u:{account}", ordering_key="o:{account}", cron=entries)
    def nightly(account: int) -> None: ...

    found = [(entry.unique_key, json.loads(entry.options)) for entry in nightly.entries]
    assert found == [("u:1", {"ordering_key": "o:1"}), ("u:2", {"ordering_key": "o:2"})]
