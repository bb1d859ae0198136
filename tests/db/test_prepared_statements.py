"""PREPARE ends with its transaction block."""

import pytest

from supervisor import enqueue
from supervisor.testing import drain
from tests.db import prepare_handlers
from tests.support.pgbouncer import PgBouncer

PREPARE, EXECUTE, FAIL = "prepare twice (int) as select 2 * $1", "execute twice (21)", "select 1 / 0"
STATEMENTS = [PREPARE, EXECUTE, FAIL, EXECUTE, PREPARE]
OUTCOMES = ["done", "dead", "dead", "dead", "done"]


def outcomes(db):
    return [status for [status] in db.rows("select status from supervisor.jobs order by id")]


@pytest.mark.parametrize("kind", ["sql.sync", "sql.async"])
def test_in_a_worker(db, service, kind):
    one = service(handlers=prepare_handlers.__name__, processes=1, pool_size=1)
    conn = db.connect()

    for text in STATEMENTS:
        enqueue(conn, kind, {"text": text})
        db.wait_for("select count(*) from supervisor.job", 0)

    assert outcomes(db) == OUTCOMES
    assert one.stop() == 0


@pytest.mark.parametrize("kind", ["sql.sync", "sql.async"])
def test_behind_a_pooler_with_one_session(db, service, kind):
    conn = db.connect()

    with PgBouncer(db.server, pool=1) as pooler:
        env = {"SUPERVISOR_DATABASE_URL": pooler.conninfo(db.name)}
        one = service(handlers=prepare_handlers.__name__, processes=1, env=env)
        for text in STATEMENTS:
            enqueue(conn, kind, {"text": text})
            db.wait_for("select count(*) from supervisor.job", 0)
        assert one.stop() == 0

    assert outcomes(db) == OUTCOMES


def test_in_a_test(db):
    conn = db.connect()

    for text in STATEMENTS:
        prepare_handlers.send.enqueue(conn, text=text)
        drain(conn)

    assert outcomes(db) == OUTCOMES
