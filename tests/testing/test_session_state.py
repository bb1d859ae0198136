"""With SUPERVISOR_POOLER_CLEANUP off, the helpers warn about what a transaction leaves in its session."""

import re
import warnings
from contextlib import contextmanager

import psycopg
import pytest
from structlog.testing import capture_logs

from supervisor import NewJob, enqueue
from supervisor.errors import SessionStateWarning
from supervisor.testing import drain, survives
from tests.faults import session_handlers

LEAVING = {
    "set work_mem = '7MB'": "the setting work_mem",
    "select set_config('search' || '_path', 'public, shop', false)": "the setting search_path",
    "set shop.user_id = 7": "the setting shop.user_id",
    "select set_region(false)": "the setting shop.region",
    "select pg_advisory_lock(1)": "a session-level advisory lock",
    "prepare lookup as select 1": "the prepared statement lookup",
    "declare kept cursor with hold for select 1": "the cursor kept",
}
CLEAN = [
    "set local work_mem = '7MB'",
    "set local shop.user_id = 7",
    "select set_region(true)",
    "set lock_timeout = 7000",
    "reset lock_timeout",
    "select pg_advisory_xact_lock(3), pg_advisory_lock(2), pg_advisory_unlock(2)",
    "declare brief cursor for select 1",
    "create temp table stage (n serial) on commit drop",
]


@pytest.fixture(autouse=True)
def _promised(db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_POOLER_CLEANUP", "false")
    db.execute(
        "create function set_region(bool) returns text language sql as $$select set_config('shop.region', 'eu', $1)$$"
    )


@contextmanager
def warns_about(*expected):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", SessionStateWarning)
        yield
    ours = [one for one in caught if one.category is SessionStateWarning]
    assert {re.search("leaves (.*) in its database session", str(one.message))[1] for one in ours} == set(expected)
    assert {one.filename for one in ours} <= {session_handlers.__file__}


def run(conn, kind, **payload):
    enqueue(conn, kind, payload)
    [ran] = drain(conn)
    return ran.error or ran.status


@pytest.mark.parametrize("autocommit", [False, True])
def test_only_state_that_outlives_the_transaction_gets_a_warning(db, autocommit):
    with psycopg.connect(db.conninfo, autocommit=autocommit) as conn:
        conn.execute("set random_page_cost = 2; prepare of_the_test as select; select pg_advisory_lock(9)")
        for kind in ("state.sync", "state.async", "state.orm", "state.step"):
            with warns_about(*LEAVING.values()):
                assert run(conn, kind, statements=list(LEAVING)) == "done"
            with warns_about():
                assert run(conn, kind, statements=CLEAN) == "done"


@pytest.mark.parametrize("is_local", [False, True])
async def test_set_config_with_parameters_on_an_async_connection(db, is_local):
    async with await psycopg.AsyncConnection.connect(db.conninfo) as conn:
        await enqueue(conn, "state.tenant", {"is_local": is_local})
        with warns_about(*([] if is_local else ["the setting shop.tenant"])), capture_logs() as logged:
            assert [ran.status for ran in await drain(conn)] == ["done"]
    assert logged == []


def test_a_real_commit_also_shows_temporary_tables_and_channels(db):
    with warns_about("the temporary object stage", "the channel news"):
        assert run(db.connect(), "state.sync", statements=["create temp table stage ()", "listen news"]) == "done"


def test_a_failed_block_leaves_its_lock_but_not_its_setting(db):
    statements = ["set work_mem = '7MB'", "select pg_advisory_lock(1)", "select 1 / 0"]
    with psycopg.connect(db.conninfo) as conn, warns_about("a session-level advisory lock"):
        assert "division by zero" in run(conn, "state.sync", statements=statements)


def test_a_write_is_never_repeated_and_what_cannot_be_checked_is_logged(db):
    db.execute("create table written (value text)")
    statements = ["insert into written select set_region(false)", "create temp table stage ()"]
    with psycopg.connect(db.conninfo) as conn, warns_about(), capture_logs() as logged:
        assert run(conn, "state.sync", statements=statements) == "done"
    assert db.value("select count(*) from written") == 1
    unchecked = [one["reason"].partition(" may ")[0] for one in logged if one["event"] == "session.unchecked"]
    assert unchecked == ["the setting shop.region", "the temporary object stage"]


def test_a_setting_from_an_uncommitted_row_is_logged_as_unchecked(db):
    db.execute("create table tenant (name text)")
    statements = ["select set_config('shop.tenant', name, false) from tenant"]
    with psycopg.connect(db.conninfo) as conn, warns_about(), capture_logs() as logged:
        conn.execute("insert into tenant values ('acme')")
        assert run(conn, "state.sync", statements=statements) == "done"
    [reason] = [one["reason"] for one in logged if one["event"] == "session.unchecked"]
    assert reason.startswith("the setting shop.tenant")


def test_survives_warns_too(db):
    with psycopg.connect(db.conninfo) as conn, warns_about("the setting shop.tenant"):
        survives(conn, NewJob("state.tenant", {"is_local": False}))


def test_nothing_is_reported_by_default(db, monkeypatch):
    monkeypatch.delenv("SUPERVISOR_POOLER_CLEANUP")
    with warns_about():
        assert run(db.connect(), "state.sync", statements=list(LEAVING)) == "done"
