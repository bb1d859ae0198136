"""A change of the key, as docs/roles.md describes it, loses nothing."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor import enqueue, enqueue_many, result_of, send, signal
from supervisor.core.db.schema.constants import ENCRYPTED
from supervisor.core.model.new_job import NewJob
from supervisor.core.runtime import encryption, exit_codes
from supervisor.schedules import add_schedule
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.encryption_keys import HANDLERS
from tests.support.encryption_keys import KEY as OLD
from tests.support.encryption_keys import OTHER as NEW
from tests.support.service import Service

pytestmark = pytest.mark.slow

OLD_ID, NEW_ID = encryption.Keyring(f"{OLD},{NEW}").ids


@pytest.fixture
def cli(db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Commands that have both keys, while this process encrypts with the old one."""
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(OLD))
    monkeypatch.setattr(encryption, "_is_read", True)
    return Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_PAYLOAD_KEYS=f"{NEW},{OLD}")


def tables_with(db: Database, key_id: str) -> set[str]:
    """The tables in which any column names the key, whether the commands know of it or not."""
    tables = db.value(
        "select array_agg(relname::text) from pg_class "
        "where relnamespace = 'supervisor'::regnamespace and relkind in ('r', 'p') and not relispartition"
    )
    found = "select exists (select from supervisor.{} t where t::text ~ %s)"
    return {table for table in tables if db.value(found.format(table), [f"key_id\\W+{key_id}"])}


@pytest.mark.completeness
def test_after_reencrypt_no_store_needs_the_old_key(db: Database, cli: Cli, service: Callable[..., Service]) -> None:
    db.execute("create table stock (job_id bigint)")
    one = service(handlers=HANDLERS, payload_keys=OLD, processes=1, keep_payload=True)
    conn = db.connect()
    order = enqueue(conn, "d.order")
    assert result_of(conn, order, timeout=20) == ["12.50", "0", "1", "2"]
    cli("keys", "reencrypt").refused(exit_codes.FAILED, f"({OLD_ID})", "Nothing was changed")
    assert one.stop() == 0
    # A stop that runs out of time leaves its row to expire.
    db.wait_for("select count(*)::int from supervisor.parent where expires_at > now()", 0, 60)
    approval = enqueue(conn, "d.approval", {"name": "q:1"})
    signal(conn, "q:1", {"by": "ann"})
    send(conn, approval.id, "note", "soon")
    add_schedule(conn, "daily", "t.effect", {"note": "tick"}, cron="0 8 1 1 *")
    cancelled = enqueue(conn, "t.effect", {"note": "again"})
    db.execute("select supervisor.cancel_jobs(kind => 't.effect')")
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, value) "
        "values (%s, 'a', 1, 1, 'step', 'done', %s::json)",
        [cancelled.id, encryption.seal("1")],
    )
    for table in ("job", "dead_letter", "history"):
        db.execute(f"update supervisor.{table} set workflow_state = %s::jsonb", [encryption.seal('"sent"')])
    db.execute("update supervisor.step set identity = value")
    db.execute("update supervisor.result set exact = value::json")
    link = "insert into supervisor.job_after (parent, child, failed, member) values (%s, %s, 'gather', %s::jsonb)"
    db.execute(link, [order.id, cancelled.id, encryption.seal("{}")])
    db.execute(
        "insert into supervisor.past_step select p.* from supervisor.step s, json_populate_record("
        "null::supervisor.past_step, (to_jsonb(s) || jsonb_build_object('left_at', now(), 'renewed', false))::json) p"
    )
    db.execute("update supervisor.message set starts = %s::jsonb", [encryption.seal("{}")])
    db.execute("insert into supervisor.run_log values (1, 9, now() + '1 day', 0, 1, 'w', %s)", [encryption.seal("[]")])
    db.execute(
        "insert into supervisor.stream_event (job_id, seq, part, stream, what, value) "
        "values (%s, 1, 1, 'main', 'chunk', %s::json)",
        [cancelled.id, encryption.seal('"word"')],
    )
    state = "insert into supervisor.celery_state (key, value, expires_at) values ('task', %s::json, 'infinity')"
    db.execute(state, [encryption.seal("{}")])
    db.execute("select supervisor.enqueue('t.effect', '{\"note\": \"plain\"}')")

    listed = cli("keys", "list", "--json").document
    new, old = listed["keys"]
    assert (new["id"], new["here"], new["rows"]) == (NEW_ID, "encrypts", 0)
    assert (old["id"], old["here"], old["stores"].keys()) == (OLD_ID, "decrypts", ENCRYPTED.keys())
    assert listed["not_encrypted"] == {"jobs": 1}
    assert "signals: 1" in cli("keys", "list").out
    assert tables_with(db, OLD_ID) == {store.table for store in ENCRYPTED.values()}

    assert cli("keys", "reencrypt", "--json").document["stores"] == old["stores"]
    assert tables_with(db, OLD_ID) == set()

    encryption.use(NEW)
    service(handlers=HANDLERS, payload_keys=NEW, processes=1)
    assert result_of(conn, order, timeout=20) == ["12.50", "0", "1", "2"]
    assert result_of(conn, approval, timeout=20) == {"by": "ann"}
    assert cli("schedules", "run", "daily").code == 0
    db.wait_for("select count(*) from effects where note = 'tick'", 1, 20)
    shown = cli("jobs", "show", str(order.id), "--decrypt", "--json", SUPERVISOR_PAYLOAD_KEYS=NEW).document
    assert "12.50" in json.dumps(shown["steps"])


def test_values_that_cannot_be_reencrypted_are_named_and_block_nothing_else(db: Database, cli: Cli) -> None:
    conn = db.connect()
    jobs = enqueue_many(conn, [NewJob("k", {"n": n, "more": "x" * 300}) for n in range(1500)])  # more than one range
    lost = encryption.Keyring("A" * 43 + "=")
    db.execute("select supervisor.signal('lost', %s::json)", [lost.seal("1")])
    db.execute("select supervisor.signal('damaged', %s::json)", [encryption.seal("1").replace("gAAAAA", "gAAAAAA")])
    with conn.transaction():
        conn.execute("select from supervisor.job where id = %s for update", [jobs[7].id])
        cli("keys", "reencrypt").refused(
            exit_codes.FAILED,
            "1,499 rows were re-encrypted",
            f"Key {OLD_ID} (jobs: 1, signals: 1): these rows are locked or damaged",
            f"Key {lost.ids[0]} (signals: 1): this shell lacks the key",
        )
    db.execute("delete from supervisor.signal")
    assert cli("keys", "reencrypt", "--json").document["rows"] == 1
    encryption.use(NEW)
    stored = db.value("select array_agg(payload::text order by id) from supervisor.job")
    assert [json.loads(encryption.unseal(text))["n"] for text in stored] == list(range(1500))
