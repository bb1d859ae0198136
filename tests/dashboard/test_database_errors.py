"""When the database fails, the dashboard soon shows an error page. It recovers when the database does."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.support.browser import Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.proxy import Proxy
from tests.support.roles import Roles
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Dashboard]
PATHS = ("/", "/jobs", "/queues", "/health", "/jobs/1", "/jobs?status=running", "/jobs?q=x")
PATIENCE_S = 12.0


def said(answer: httpx.Response, words: str) -> None:
    assert answer.status_code == 503, answer.text[:3000]
    assert words in answer.text, answer.text[:3000]
    assert "Traceback" not in answer.text
    assert "p%40ss" not in answer.text


def test_a_database_outage_is_shown_and_the_dashboard_recovers(
    db: Database, dashboard: Start, browser: Browser
) -> None:
    enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    browser.open(f"{page.address}/")
    for path in PATHS:
        assert page.get(path).status_code == 200
    db.server.stop("fast")
    try:
        for path in PATHS:  # a cached answer may be served once more
            wait_until(lambda path=path: page.get(path).status_code == 503, 15, f"{path} says it")  # type: ignore[misc]
            said(page.get(path), "The database does not answer")
            answer = page.get(path, headers={"accept": "application/json"})
            assert (answer.status_code, answer.json()["error"]) == (503, "The database does not answer")
        browser.one("#stale:not([hidden])", 30)
        assert "This page is out of date" in browser.text("#stale")
    finally:
        db.server.start()
    for path in PATHS:
        wait_until(lambda path=path: page.get(path).status_code == 200, 20, f"{path} is back")  # type: ignore[misc]
    browser.wait(lambda: not browser.all("#stale:not([hidden])"), 40, "the open page goes on by itself")
    browser.quiet()


def test_a_frozen_database_gives_an_error_page_instead_of_hanging(db: Database, dashboard: Start) -> None:
    """The connection stays open but the server is silent. The request still gets its answer in time."""
    with Proxy(db.conninfo) as proxy:
        page = dashboard(env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
        assert page.get("/jobs").status_code == 200
        proxy.freeze()
        began = time.monotonic()
        said(page.get("/jobs"), "no answer within")
        assert time.monotonic() - began < PATIENCE_S
        proxy.thaw()
        wait_until(lambda: page.get("/jobs").status_code == 200, 20, "it works again")


def test_the_dashboard_stops_while_the_database_is_unresponsive(db: Database) -> None:
    """A platform that stops it does not wait for a server that does not answer."""
    with Proxy(db.conninfo) as proxy, ThreadPoolExecutor(4) as pool:
        with Dashboard(db, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo}) as page:
            assert page.get("/jobs").status_code == 200
            proxy.freeze()
            asked = [pool.submit(httpx.get, f"{page.address}/jobs", timeout=30) for _ in range(4)]
            wait_until(lambda: sum(one.running() for one in asked) == 4, 5, "four wait for an answer")
            began = time.monotonic()
        assert time.monotonic() - began < 8
        proxy.thaw()


def test_a_blocking_lock_gives_an_error_page(db: Database, dashboard: Start) -> None:
    [job_id] = enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    form = {"form_token": page.form_token(), "id": str(job_id), "order": "cancel"}
    holder = db.connect(autocommit=False)
    holder.execute("lock table supervisor.job in access exclusive mode")
    began = time.monotonic()
    said(page.get("/jobs"), "That took too long")
    said(page.client.post("/jobs/order", data=form), "That took too long")
    assert time.monotonic() - began < 2 * PATIENCE_S
    assert page.get("/nothing").status_code == 404, "what needs no database is there"
    holder.rollback()
    assert page.get("/jobs").status_code == 200
    assert db.value("select count(*)::int from supervisor.job") == 1, "the order that was given up did nothing"


def test_a_schema_that_is_missing_is_reported_with_the_remedy(blank_db: Database) -> None:
    with Dashboard(blank_db) as page:
        for path in set(PATHS) - {"/health"}:
            said(page.get(path), "supervisor migrate")
        page.wait_json("/health", lambda data: data["doctor"])
        assert "<code>supervisor migrate</code>" in page.get("/health").text


def test_the_wait_for_a_locked_row_is_bounded(db: Database, dashboard: Start) -> None:
    [job_id] = enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    holder = db.connect(autocommit=False)
    holder.execute("select from supervisor.job for update")
    said(page.order(id=str(job_id), order="reschedule"), "That took too long")
    holder.rollback()
    assert page.order(id=str(job_id), order="reschedule").status_code == 303


def test_pages_work_with_reader_and_operator_rights(db: Database, dashboard: Start) -> None:
    """These roles have all rights that the dashboard needs. A reader's commands are refused with the reason."""
    [job_id] = enqueue(db, "t.noop", delay=3600)
    roles = Roles(db)
    roles.make()
    try:
        for purpose in ("reader", "operator"):
            page = dashboard(env={"SUPERVISOR_DATABASE_URL": roles.login(purpose)})
            for path in (*PATHS, f"/jobs/{job_id}"):
                assert page.get(path).status_code == 200, (purpose, path)
            answer = page.order(id=str(job_id), order="reschedule")
            paused = page.order("/queues/order", queue="default", order="pause")
            if purpose == "reader":
                said(answer, "permission denied")
                said(paused, "permission denied")
            else:
                assert (answer.status_code, paused.status_code) == (303, 303)
    finally:
        roles.drop()
    assert db.value("select count(*)::int from supervisor.queue") == 1


def test_a_login_that_may_only_read_tables_sees_the_failures(db: Database, dashboard: Start, service) -> None:
    enqueue(db, "t.fail", {"times": 1}, max_attempts=1)
    service(processes=1)
    db.wait_for("select count(*)::int from supervisor.dead_letter", 1)
    roles = Roles(db)
    roles.make()
    try:
        login = roles.name_of(address := roles.login())
        db.execute(f"grant usage on schema supervisor to {login}")
        db.execute(f"grant select on all tables in schema supervisor to {login}")
        answer = dashboard(env={"SUPERVISOR_DATABASE_URL": address}).get("/failures.json")
        assert [failure["dead"] for failure in answer.json()["failures"]] == [1]
    finally:
        roles.drop()


def test_concurrent_requests_share_few_connections(db: Database, dashboard: Start) -> None:
    many = 40
    enqueue(db, "t.noop", count=100, delay=3600)
    page = dashboard()
    with ThreadPoolExecutor(many) as pool:
        codes = list(pool.map(lambda n: page.get(PATHS[n % len(PATHS)]).status_code, range(many * (5 if FULL else 2))))
    assert set(codes) == {200}
    page.wait_json("/health", lambda data: data["doctor"], 30)  # the doctor has a connection of its own while it runs
    assert len(db.server_sessions("pg-supervisor dashboard")) <= 4
