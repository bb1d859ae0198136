"""A session with engines of its own writes once and where its engine says, or is refused. A real service runs it."""

from collections.abc import Callable
from typing import Any

import pytest

from supervisor import enqueue
from tests.process.engine_handlers import TABLES
from tests.process.shared import shares_service
from tests.support.database import Database
from tests.support.waiting import wait_until

pytestmark = shares_service

Run = Callable[..., tuple[int, str, str]]
PAYMENTS = "select 'public', id from public.payment union all select 'tenant', id from tenant.payment order by 2"
RECEIPTS = "select id from receipt order by id"


@pytest.fixture
def run(db: Database, service: Any) -> Run:
    """Runs a job to its end, and returns its id, its status and its last error."""
    db.execute(TABLES)
    service(processes=1, handlers="tests.process.engine_handlers")

    def to_its_end(kind: str, **payload: object) -> Any:
        with db.connect() as conn:
            job = enqueue(conn, f"engines.{kind}", payload).id
        wait_until(lambda: not db.value("select count(*) from supervisor.job"), 20, "the job has ended")
        return db.rows("select id, status, last_error from supervisor.jobs where id = %s", [job])[0]

    return to_its_end


@pytest.mark.parametrize(
    ("case", "schema"),
    [
        *((case, "public") for case in ("binds", "get_bind", "scoped", "autocommit")),
        *((case, "tenant") for case in ("translated", "search_path", "checkout", "begin")),
    ],
)
def test_a_row_is_written_once_and_where_the_engine_says(db: Database, run: Run, case: str, schema: str) -> None:
    job, status, error = run("write", case=case)
    assert (status, db.rows(PAYMENTS)) == ("done", [(schema, job)]), error


def test_an_async_handler_writes_a_row_once_and_where_the_engine_says(db: Database, run: Run) -> None:
    job, status, error = run("write_async")
    assert (status, db.rows(PAYMENTS)) == ("done", [("tenant", job)]), error


@pytest.mark.parametrize(
    ("case", "cause"),
    [
        ("other database", "to the database 'postgres', which cannot commit together with the job"),
        ("sqlite", "which cannot commit together with the job"),
        ("two paths", "engines with different settings"),
        ("serializable", "isolation level SERIALIZABLE"),
        ("repeatable", "isolation level REPEATABLE READ"),
    ],
)
def test_an_engine_that_cannot_commit_with_the_job_is_refused(db: Database, run: Run, case: str, cause: str) -> None:
    _, status, error = run("write", case=case)
    assert (status, db.rows(PAYMENTS)) == ("dead", [])
    assert error.startswith("NotExactlyOnce")
    assert cause in error


def test_the_remedy_for_a_stricter_level_works(db: Database, run: Run) -> None:
    job, status, error = run("write", case="serializable", read_committed=True)
    assert (status, db.rows(PAYMENTS)) == ("done", [("public", job)]), error


def test_another_database_can_be_read(db: Database, run: Run) -> None:
    _, _, error = run("read")
    assert db.rows("select value from supervisor.result") == [("postgres",)], error


def test_two_engines_share_their_savepoints(db: Database, run: Run) -> None:
    _, status, error = run("two")
    assert (status, db.rows(PAYMENTS), db.rows(RECEIPTS)) == ("done", [("tenant", 1)], [(1,)]), error


@pytest.mark.parametrize("kind", ["json", "json_async"])
def test_the_json_functions_of_the_engine_apply(run: Run, kind: str) -> None:
    assert run(kind)[1:] == ("done", None)


@pytest.mark.parametrize(
    ("kind", "payload"), [("listen", {"then": "nothing"}), ("listen", {"then": "commit"}), ("listen_async", {})]
)
def test_a_listener_is_called_once_the_rows_are_committed(db: Database, run: Run, kind: str, payload: Any) -> None:
    job, status, error = run(kind, **payload)
    assert status == "done", error
    wait_until(lambda: db.rows(RECEIPTS), 20, "the listener has run")
    assert db.rows(RECEIPTS) == [(job,)]


@pytest.mark.parametrize(("then", "cause"), [("fail", "ConnectionResetError"), ("refused", "UniqueViolation")])
def test_no_listener_is_called_if_nothing_is_committed(db: Database, run: Run, then: str, cause: str) -> None:
    _, status, error = run("listen", then=then)
    assert (status, db.rows(PAYMENTS), db.rows(RECEIPTS)) == ("dead", [], [])
    assert error.startswith(cause)


def test_data_collected_for_a_listener_outlasts_a_later_rollback(db: Database, run: Run) -> None:
    run("collect")
    wait_until(lambda: db.rows(RECEIPTS), 20, "the listener has run")
    assert db.rows(RECEIPTS) == [(1,), (3,)]
