"""Encrypted jobs from end to end: nothing readable is stored, and a missing key costs nothing but time."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor import enqueue, enqueue_many, result_of, signal
from supervisor.core.model.new_job import NewJob
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.encryption_keys import HANDLERS, KEY, OTHER
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

STORED = """
select string_agg(t::text, ' ') from (
    select payload::text from supervisor.jobs union all select value::text from supervisor.step
    union all select value::text from supervisor.signal union all select value::text from supervisor.result
    union all select steps::text from supervisor.history) t
"""


@pytest.fixture(autouse=True)
def _keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(KEY))
    monkeypatch.setattr(encryption, "_is_read", True)


def test_nothing_readable_is_stored_and_everything_is_read(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    db.execute("create table stock (job_id bigint)")
    service(handlers=HANDLERS, payload_keys=KEY, processes=1, keep_payload=True)
    conn = db.connect()
    approval = enqueue(conn, "d.approval", {"name": "q:1"})
    parent = enqueue(conn, "d.parent", {"count": 3})
    order = enqueue(conn, "d.order")
    enqueue_many(conn, [NewJob("t.effect", {"note": "4711-note"})] * 2001)  # by COPY
    plain = conn.execute("select id from supervisor.enqueue('t.effect', '{\"note\": \"plain\"}')").fetchone()
    wait_until(lambda: db.value("select count(*) from supervisor.step where signal is not null"), 10, "it waits")
    signal(conn, "q:1", {"by": "4711-ann"})
    assert result_of(conn, approval, timeout=20) == {"by": "4711-ann"}
    assert "3" in str(result_of(conn, parent, timeout=20))
    assert result_of(conn, order, timeout=20) == ["12.50", "0", "1", "2"]
    db.wait_for("select count(*) from effects where note = '4711-note'", 2001, 30)
    db.wait_for("select count(*) from supervisor.job", 0, 20)
    assert plain is not None
    assert db.value("select payload::text from supervisor.jobs where id = %s", plain) == '{"note": "plain"}'
    stored = db.value(STORED)
    assert "encrypted" in stored
    # Whole values, because four digits can occur by chance in so much base64.
    assert [secret for secret in ("4711-note", "4711-ann", "12.50") if secret in stored] == []

    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    key = encryption.Keyring(KEY).ids[0]
    shown = cli("jobs", "show", str(approval.id)).out
    assert f"encrypted with key {key} (--decrypt shows it)" in shown
    assert "(encrypted)" in shown
    refused = cli("jobs", "show", str(approval.id), "--decrypt")
    assert "SUPERVISOR_PAYLOAD_KEYS is not set here" in refused.err
    document = cli("jobs", "show", str(approval.id), "--decrypt", "--json", SUPERVISOR_PAYLOAD_KEYS=KEY).document
    assert (document["payload"]["name"], document["result"]) == ("q:1", {"by": "4711-ann"})
    assert document["steps"][0]["value"] == {"by": "4711-ann"}


def test_a_missing_key_is_reported_and_costs_no_attempt(db: Database, service: Callable[..., Service]) -> None:
    one = service(handlers=HANDLERS, payload_keys=OTHER, processes=1)
    conn = db.connect()
    job = enqueue(conn, "t.effect", {"note": "late"}, max_attempts=1)
    error = one.wait_event("job.no_key")["error"]
    assert "add that key" in error
    assert OTHER not in json.dumps(one.log)
    db.wait_for(
        "select attempts from supervisor.jobs where id = %s and last_error like '%%add that key%%'", 0, 10, [job.id]
    )
    one.stop()
    service(handlers=HANDLERS, payload_keys=f"{OTHER},{KEY}", processes=1)
    db.wait_for("select note from effects where job_id = %s", "late", 20, [job.id])
    # The service writes with its first key, which this program does not have.
    order = enqueue(conn, "d.retries", {"times": 0, "attempts": 1})
    with pytest.raises(CannotDecrypt, match="add that key"):
        result_of(conn, order, timeout=20)
