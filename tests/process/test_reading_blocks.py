"""A handler's transaction finishes its job only if it has written."""

from importlib import reload

import pytest

from supervisor import result_of
from supervisor.core.model.handler import registry
from supervisor.testing import drain
from tests.process import reading_handlers
from tests.process.reading_handlers import READS, SETUP, WRITES
from tests.support.jobs import enqueue

UNFINISHED = "select count(*) from supervisor.jobs where status in ('queued', 'running')"


@pytest.fixture(params=["worker", "drain", "drain in a transaction"])
def run_all(request, db, service):
    db.execute(SETUP)

    def run_all():
        if request.param == "worker":
            service(handlers=reading_handlers.__name__, processes=1, concurrency=1)
            db.wait_for(UNFINISHED, 0)
            return
        if "b.sync" not in registry():
            reload(reading_handlers)
        conn = db.connect()
        conn.autocommit = request.param == "drain"
        conn.execute("update shelf set n = n")  # the test holds the lock that a block would take
        drain(conn, ahead=60)
        conn.commit()

    return run_all


def test_a_failure_is_retried_unless_the_block_has_written(db, run_all):
    for statements in READS + WRITES:
        enqueue(db, "b.sync", {"statements": statements})
    enqueue(db, "b.batch", {"statements": READS[2]})

    run_all()

    ends = db.rows("select status, reason, attempts from supervisor.jobs order by id")
    retried, dead = ("done", None, 2), ("dead", "committed", 1)
    assert ends == [retried] * len(READS) + [dead] * len(WRITES) + [retried]


def test_a_handler_may_read_before_and_after_it_writes_and_return_a_value(db, run_all):
    ids = [enqueue(db, "b.read_call_write", {"set_in": where})[0] for where in ("", "read", "write")]

    run_all()

    assert [result_of(db.connect(), job_id, timeout=30) for job_id in ids] == [7, 5, 5]
    assert db.rows("select n from shelf") == [(4,)]


@pytest.mark.parametrize(
    "statement", ["grant select on shelf to pg_monitor", "create schema cellar", "drop table shelf"]
)
def test_a_change_of_the_catalogs_is_a_write(db, statement):
    db.execute(SETUP)
    conn = db.connect()
    with conn.transaction():
        conn.execute(statement)
        assert conn.execute("select supervisor.has_written()").fetchone() == (True,)
    with conn.transaction():
        conn.execute("select txid_current()")
        assert conn.execute("select supervisor.has_written()").fetchone() == (False,)
