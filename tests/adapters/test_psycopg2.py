"""What is special to psycopg2. test_every_connection.py runs each function on its connections."""

import os
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Any

import pytest

from supervisor import Job, NewJob, cancel_jobs, enqueue, enqueue_many, handler, inbox, result_of
from supervisor.core.adapters.base import Adapter
from supervisor.core.model import handler as handler_module
from supervisor.errors import CannotWait, InvalidJob, JobCancelled, SchemaMissing, UniqueConflict
from supervisor.testing import drain, survives
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.libraries import both, url
from tests.support.packages import PSYCOPG2, beside, psycopg2

pytestmark = shares_db

Connect = Callable[..., Any]


@pytest.fixture
def connect(shop: Database) -> Iterator[Connect]:
    with ExitStack() as stack:

        def opened(autocommit: bool = False, **options: Any) -> Any:
            conn = stack.enter_context(closing(psycopg2().connect(shop.conninfo, **options)))
            if autocommit:
                conn.autocommit = True
            return conn

        yield opened


def sell(conn: Any, number: int) -> None:
    conn.cursor().execute("insert into business values (%s)", [number])
    enqueue(conn, "mail", {"user_id": number})


def test_a_job_commits_with_the_row_on_every_kind_of_connection(shop: Database, connect: Connect) -> None:
    extras = psycopg2().extras

    class OnlyDicts(psycopg2().extensions.connection):
        def cursor(self) -> Any:
            return super().cursor(cursor_factory=extras.RealDictCursor)

    class Traced:
        """Wraps a connection as OpenTelemetry does."""

        def __init__(self, conn: Any) -> None:
            self._conn = conn

        def __getattribute__(self, name: str) -> Any:
            return getattr(object.__getattribute__(self, "_conn"), name)

    pool = psycopg2().pool.ThreadedConnectionPool(1, 1, shop.conninfo)
    classes = (None, OnlyDicts, extras.RealDictConnection, extras.NamedTupleConnection)
    kinds = [connect(connection_factory=one) for one in classes]
    kinds += [Traced(connect(cursor_factory=extras.RealDictCursor)), pool.getconn()]
    for number, conn in enumerate(kinds):
        sell(conn, 100 + number)
        conn.rollback()
        sell(conn, number)
        assert both(shop) == (list(range(number)),) * 2
        conn.commit()
    assert both(shop) == (list(range(6)),) * 2
    with pytest.raises(InvalidJob, match="not ThreadedConnectionPool; take a connection from the pool"):
        enqueue(pool, "mail")
    pool.closeall()


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_block_does_not_commit_the_transaction_of_with(shop: Database, connect: Connect, autocommit: bool) -> None:
    """`with conn:` begins a transaction at the first statement, also in autocommit."""
    conn = connect(autocommit)
    with suppress(ZeroDivisionError), conn:
        with inbox(conn, "billing", "e1"):
            sell(conn, 1)
        sell(conn, 2)
        raise ZeroDivisionError
    assert both(shop) == ([], [])
    assert shop.rows("select from supervisor.inbox") == []


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_block_reports_that_its_transaction_was_ended(connect: Connect, autocommit: bool) -> None:
    conn = connect(autocommit)
    with pytest.raises(psycopg2().ProgrammingError, match="ended inside the block"), inbox(conn, "c", "e"), conn:
        sell(conn, 1)


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_bulk_enqueue_in_several_statements_is_atomic(
    shop: Database, connect: Connect, autocommit: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Adapter, "max_part_bytes", 200)
    shop.execute("alter table supervisor.job add constraint not_99 check (payload ->> 'user_id' <> '99')")
    conn = connect(autocommit)
    try:
        with pytest.raises(psycopg2().errors.CheckViolation):
            enqueue_many(conn, [NewJob("mail", {"user_id": number}) for number in range(100)])
        assert len(enqueue_many(conn, [NewJob("mail", {"user_id": number}) for number in range(50)])) == 50
        conn.commit()
    finally:
        conn.close()
        shop.execute("alter table supervisor.job drop constraint not_99")
    assert both(shop)[1] == list(range(50))


def test_errors_leave_the_transaction_to_the_caller(shop: Database, connect: Connect) -> None:
    conn = connect()
    with pytest.raises(SchemaMissing):
        enqueue(conn, "mail", schema="nowhere")
    with pytest.raises(psycopg2().errors.InFailedSqlTransaction):
        enqueue(conn, "mail")
    with pytest.raises(psycopg2().errors.InFailedSqlTransaction), inbox(conn, "c", "e"):
        pass
    with pytest.raises(CannotWait, match="in a transaction"):
        result_of(conn, 1)
    conn.rollback()
    enqueue(conn, "mail", {"user_id": 1}, unique_key="one")
    with pytest.raises(UniqueConflict):
        enqueue(conn, "mail", unique_key="one", on_conflict="raise")
    conn.commit()
    assert both(shop)[1] == [1]


def test_an_unusable_connection_is_refused_with_the_cause(connect: Connect) -> None:
    conn = connect()
    with pytest.raises(InvalidJob, match=r"is a cursor of psycopg2: pass cursor\.connection"):
        enqueue(conn.cursor(), "mail")
    with pytest.raises(InvalidJob, match="is an asynchronous psycopg2 connection"):
        enqueue(connect(async_=True), "mail")
    conn.close()
    with pytest.raises(InvalidJob, match="is a psycopg2 connection that is closed"):
        enqueue(conn, "mail")


@pytest.mark.parametrize("autocommit", [False, True])
def test_a_wait_leaves_the_connection_as_it_was(shop: Database, connect: Connect, autocommit: bool) -> None:
    """The end must arrive by notification: a waiter polls after 5 s at the earliest."""
    conn = connect(autocommit)
    conn.isolation_level = "SERIALIZABLE"
    conn.notifies = own = deque()
    conn.cursor().execute("listen own")
    job = enqueue(conn, "mail")
    conn.commit()

    def cancel() -> None:
        shop.wait_for("select count(*)::int from supervisor.awaited", 1)
        shop.execute("notify own, 'news'")
        cancel_jobs(shop.connect(), job)

    with pytest.raises(TimeoutError):
        result_of(conn, job, timeout=0)
    with ThreadPoolExecutor(1) as other, conn:
        cancelled = other.submit(cancel)
        with pytest.raises(JobCancelled):
            result_of(conn, job, timeout=4.9)
        cancelled.result()
        assert conn.notifies is own
        assert [notice.payload for notice in own] == ["news"]
        cursor = conn.cursor()
        cursor.execute("select pg_listening_channels(), current_setting('transaction_isolation')")
        assert (cursor.fetchall(), conn.autocommit) == ([("own", "serializable")], autocommit)


def test_tests_run_jobs_in_its_transaction(shop: Database, connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_module, "_registry", {})
    conn = connect(cursor_factory=psycopg2().extras.RealDictCursor)

    @handler("steps", result_for=60)
    async def steps(job: Job) -> int:
        first = await job.step("first", lambda: 20)
        await job.sleep("rest", 60)
        return first + await job.step("second", lambda: 1)

    @handler("breaks", max_attempts=1)
    def breaks() -> None:
        conn.cursor().execute("select 1 / 0")

    @handler("lends", max_attempts=1)
    def lends(job: Job) -> None:
        with job.transaction():
            pass

    for one in (breaks, lends, steps):
        one.enqueue(conn)
    broken, refused, *_, done = drain(conn, ahead=100)
    assert "division by zero" in broken.error
    assert "needs a psycopg connection, but this connection uses psycopg2" in refused.error
    assert done.status == "done"
    cursor = conn.cursor()
    cursor.execute("select value from supervisor.result")
    assert cursor.fetchall() == [{"value": 21}]
    assert survives(conn, steps)
    conn.rollback()
    assert shop.rows("select from supervisor.jobs") == []


ON_SQLALCHEMY_1_4 = """
import sys
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from supervisor import enqueue
from supervisor.errors import InvalidJob

engine = create_engine(sys.argv[1])
with Session(engine) as session:
    enqueue(session, "mail", {"user_id": 1})
    session.commit()
    enqueue(session, "mail", {"user_id": 2})
with engine.begin() as conn:
    enqueue(conn, "mail", {"user_id": 3})
for conn in (engine.connect(), Session(engine, autocommit=True)):
    try:
        enqueue(conn, "mail", {"user_id": 4})
    except InvalidJob as error:
        print(error)
"""


def test_sqlalchemy_1_4_loses_no_job(shop: Database) -> None:
    done = subprocess.run(
        [sys.executable, "-c", ON_SQLALCHEMY_1_4, url(shop, "psycopg2").render_as_string(hide_password=False)],
        env={**os.environ, "PYTHONPATH": f"{beside('sqlalchemy==1.4.54')}:{beside(PSYCOPG2)}"},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.stdout.count("autocommit mode of SQLAlchemy 1.4") == 2, done.stderr
    assert both(shop)[1] == [1, 3]
