"""PREPARE ends with its block, except in a database from release 0.4.0, whose manual promised that it stays."""

import pytest

from supervisor import enqueue
from supervisor.testing import drain
from tests.support.pgbouncer import PgBouncer
from tests.upgrade import prepare_handlers

PREPARE, EXECUTE, FAIL = "prepare twice (int) as select 2 * $1", "execute twice (21)", "select 1 / 0"
STATEMENTS = [PREPARE, EXECUTE, FAIL, EXECUTE, PREPARE]
OUTCOMES = {"0.4": ["done", "done", "dead", "done", "dead"], "0.5": ["done", "dead", "dead", "dead", "done"]}


def outcomes(db):
    return [status for [status] in db.rows("select status from supervisor.jobs order by id")]


@pytest.mark.parametrize("kind", ["sql.sync", "sql.async"])
@pytest.mark.parametrize(("release", "warning"), [("0.4", "compatibility.kept"), ("0.5", "compatibility.changed")])
def test_in_a_worker(db, service, kind, release, warning):
    db.execute("update supervisor.migration set as_release = %s", [release])
    one = service(handlers=prepare_handlers.__name__, processes=1, pool_size=1)
    conn = db.connect()

    for text in STATEMENTS:
        enqueue(conn, kind, {"text": text})
        db.wait_for("select count(*) from supervisor.job", 0)

    assert outcomes(db) == OUTCOMES[release]
    assert one.stop() == 0
    assert [event["event"] for event in one.log if event.get("point") == "prepared_statement"] == [warning]


@pytest.mark.parametrize("kind", ["sql.sync", "sql.async"])
@pytest.mark.parametrize("release", OUTCOMES)
def test_behind_a_pooler_with_one_session(db, service, kind, release):
    db.execute("update supervisor.migration set as_release = %s", [release])
    conn = db.connect()

    with PgBouncer(db.server, pool=1) as pooler:
        env = {"SUPERVISOR_DATABASE_URL": pooler.conninfo(db.name)}
        one = service(handlers=prepare_handlers.__name__, processes=1, env=env)
        for text in STATEMENTS:
            enqueue(conn, kind, {"text": text})
            db.wait_for("select count(*) from supervisor.job", 0)
        assert one.stop() == 0

    assert outcomes(db) == OUTCOMES[release]


@pytest.mark.parametrize("release", OUTCOMES)
def test_in_a_test(db, release):
    db.execute("update supervisor.migration set as_release = %s", [release])
    conn = db.connect()

    for text in STATEMENTS:
        prepare_handlers.send.enqueue(conn, text=text)
        drain(conn)

    assert outcomes(db) == OUTCOMES[release]
