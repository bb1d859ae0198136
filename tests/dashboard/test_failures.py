"""The page Failures: each failure once however many jobs have it, and one button that retries all of them."""

import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from supervisor.core.db.queries.failures import MAX_COUNTED
from tests.support.browser import PHONE, Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import dead
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DEAD = 100_000 if FULL else 2_400
FAILURES = 60 if FULL else 6
LIMIT_S = 1.0
MARKUP = "<script>alert(1)</script>{{ 7*7 }}"
MODULE = "tests.support.rehearsal_handlers"
Start = Callable[..., Dashboard]


def bury(db: Database, jobs: int) -> None:
    """Dead jobs: half of them of one failure, the others of many."""
    db.execute(
        "insert into supervisor.dead_letter (id, status, reason, finished_at, run_at, created_at, claims, attempts,"
        " max_attempts, crashes, max_crashes, priority, queue, kind, payload, headers, last_error, errors)"
        " select n, 'dead', 'attempts', now(), now(), now(), 1, 1, 20, 0, 3, 0, 'q', 'k', '{}', '{}',"
        " 'ValueError: no', '[]' from generate_series(1, %s) n",
        [jobs],
    )
    db.execute(
        "insert into supervisor.failed_job (job_id, first_at, at, dead, kind, failure, type, message, place)"
        " select n, now() - n * interval '1 ms', now() - n * interval '1 ms', true, 'k',"
        " left(md5((case when n %% 2 = 0 then 0 else n %% %s end)::text), 12), 'ValueError', %s, 'shop.py charge'"
        " from generate_series(1, %s) n",
        [FAILURES, MARKUP, jobs],
    )
    db.execute("vacuum analyze supervisor.failed_job")


@pytest.mark.timeout(180)
def test_many_dead_jobs_fit_a_short_page_and_are_retried_together(
    db: Database, dashboard: Start, browser: Browser, report: Callable[[str], None]
) -> None:
    bury(db, DEAD)
    page = dashboard()
    page.get("/failures?q=none")  # connects; the answer is not shared with the next page
    began = time.monotonic()
    data = page.json("/failures")
    took = time.monotonic() - began
    report(f"{DEAD:,} dead jobs, {len(data['failures'])} failures: {took:.3f} s")
    assert took < LIMIT_S or not FULL
    large = max(data["failures"], key=lambda one: one["dead"])
    assert (large["dead"], large["retried"]) == (min(DEAD // 2, MAX_COUNTED), 0)
    assert "<script>alert" not in page.get("/failures").text

    for look, size in (("phone", PHONE), ("wide", (1280, 900))):
        browser.size(*size)
        browser.open(f"{page.address}/failures")
        browser.screenshot(f"{look}-failures")
        wide, window = browser.script("return [document.documentElement.scrollWidth, window.innerWidth]")
        assert wide <= window, f"it is {wide} pixels wide in a window of {window}"
    assert browser.script("return document.querySelector('.failures tbody th').offsetWidth") > window / 3
    browser.one(f"#failure-{large['id']} button[value=retry]").click()
    browser.one("#command button", 30).click()
    browser.wait_text(f"{DEAD // 2:,} jobs requeued", ".notice.good")
    assert db.value("select count(*)::int from supervisor.job") == DEAD // 2
    assert db.value("select count(*)::int from supervisor.dead_letter") == DEAD // 2
    browser.quiet()


def test_odd_commands_are_refused_and_read_only_shows_no_button(db: Database, dashboard: Start) -> None:
    bury(db, 10)
    page = dashboard()
    assert 'value="retry"' in page.get("/failures").text
    for form in ({"order": "drop", "failure": "0" * 12}, {"order": "retry"}, {"order": "retry", "failure": "x'"}):
        assert page.order("/failures/order", **form).status_code == 400, form
    [one, *_] = page.json("/failures")["failures"]
    listed = page.json(f"/jobs?status=dead&failure={one['id']}")
    assert (len(listed["jobs"]), listed["looked"]) == (one["dead"], one["dead"]), "an index knows its jobs"
    assert page.get("/jobs?failure=x").status_code == 400
    quiet = dashboard(dashboard_read_only=True)
    assert 'value="retry"' not in quiet.get("/failures").text
    assert quiet.order("/failures/order", order="retry", failure="0" * 12).status_code == 403
    assert db.value("select count(*)::int from supervisor.dead_letter") == 10


def test_failures_are_searched_by_text_and_time(db: Database, dashboard: Start) -> None:
    db.execute("select supervisor.note_failures('{1}', '{s3.copy}', array['S3Error: order 4711 is 100% gone'], true)")
    db.execute(
        "select supervisor.note_failures('{2}', '{mail}', array['Timeout: Übertrag ' || repeat('x', 300)], false)"
    )
    db.execute("update supervisor.failed_job set at = now() - interval '2 h' where job_id = 2")
    page = dashboard()
    for words, wanted in {
        "q=TIMEOUT": [2], "q=s3": [1], "q=S3Error:+order+99+is": [1], "q=503": [], "q=_": [],
        "range=1h": [1], "range=6h": [1, 2], "range=1h&q=mail": [], f"q=Übertrag+{'x' * 300}": [2],
    }.items():  # fmt: skip
        assert [one["job_id"] for one in page.json(f"/failures?{words}")["failures"]] == wanted, words


def test_a_failure_is_rehearsed_and_retried_a_few_jobs_at_first(
    db: Database, dashboard: Start, service: Callable[..., Service]
) -> None:
    db.execute("create table writes (n int)")
    for n in (1, 2, 7):
        dead(db, "r.sync", f'{{"n": {n}}}')
    page = dashboard(handlers=MODULE, roles="operator worker")
    [one] = page.json("/failures")["failures"]

    def ended(data: dict[str, Any]) -> bool:
        return bool(data["trials"]) and not data["trials"][one["id"]]["running"]

    assert page.order("/failures/order", order="rehearse", failure=one["id"]).status_code in (200, 303)
    trial = page.wait_json("/failures", ended, 30)["trials"][one["id"]]
    assert not trial["good"]
    assert "2 would succeed" in trial["text"]
    assert "1 would fail again: ValueError: 7 is odd" in trial["text"]
    assert "1 would fail again" in page.get("/failures").text
    assert db.value("select count(*)::int from writes") == 0

    page.order("/failures/order", order="canary", failure=one["id"])
    page.wait_json("/failures", lambda data: "1 of 3 retried" in data["trials"][one["id"]]["text"])
    assert page.order("/failures/order", order="rehearse", failure=one["id"]).status_code == 409
    page.order("/failures/order", order="stop", failure=one["id"])
    assert "Stopped by an operator" in page.wait_json("/failures", ended)["trials"][one["id"]]["text"]
    assert db.value("select count(*)::int from supervisor.dead_letter") == 2

    service(handlers=MODULE, processes=1)
    page.order("/failures/order", order="canary", failure=one["id"])
    trial = page.wait_json("/failures", ended, 30)["trials"][one["id"]]
    assert (trial["what"], trial["good"]) == ("canary", False)
    assert "2 of 2 retried: 1 succeeded, 1 failed again" in trial["text"]


def test_the_start_and_the_stop_of_a_canary_are_logged(db: Database, dashboard: Start) -> None:
    dead(db, "r.sync", '{"n": 1}')
    page = dashboard(log_format="json")
    [failure] = page.json("/failures")["failures"]

    def logged() -> list[tuple[str, str]]:
        events = [json.loads(line) for line in page.log().split("\n")[:-1] if '"dashboard.order"' in line]
        return [(event["order"], event["failure"]) for event in events]

    for order in ("canary", "stop"):
        page.order("/failures/order", order=order, failure=failure["id"])

    wait_until(lambda: logged() == [("canary", failure["id"]), ("stop", failure["id"])], 10, "both are logged")
