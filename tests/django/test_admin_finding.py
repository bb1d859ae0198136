"""Finding a job in Django's admin: its filters, its search, its counts, and its pages in a real browser."""

import threading

import pytest
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.db import connection, transaction
from django.test.testcases import LiveServerThread
from django.test.utils import CaptureQueriesContext

from supervisor.schedules import add_schedule
from tests.django.admin_site import (
    EVIL,
    browser,  # noqa: F401
)
from tests.support.browser import PHONE, started
from tests.support.jobs import dead, enqueue
from tests.support.many import OWN_SCANS, fill
from tests.support.queue import Holder

JOBS = "/admin/supervisor/job/"


@pytest.fixture
def admin(browser):  # noqa: F811
    return browser("view_job", "change_job")


@pytest.fixture
def address(site):
    server = LiveServerThread("127.0.0.1", StaticFilesHandler)
    server.start()
    server.is_ready.wait()
    assert server.error is None
    yield f"http://127.0.0.1:{server.port}"
    server.terminate()


def test_a_double_click_runs_a_schedule_once_and_back_sends_nothing_again(db, browser, address):  # noqa: F811
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *")
    user = browser("view_schedule", "change_schedule", "view_job", "delete_job")
    with started() as page:
        session = {"name": "sessionid", "value": user.cookies["sessionid"].value, "url": address}
        page.driver.execute_cdp_cmd("Network.setCookie", session)

        def choose(path, action):
            page.open(address + path)
            page.one(".action-select").click()
            page.one(f"select[name=action] [value={action}]").click()
            return page.one("button[name=index]")

        button = choose("/admin/supervisor/schedule/", "run")
        holder = db.connect(autocommit=False)  # so that the first request is still running at the second click
        holder.execute("lock table supervisor.submission")
        waiting = "select count(*) from pg_locks where not granted and relation = 'supervisor.submission'::regclass"
        releasing = threading.Thread(target=lambda: (db.wait_for(waiting, 2), holder.rollback()))
        releasing.start()
        page.script("arguments[0].click(); setTimeout(() => arguments[0].click(), 400)", button)
        releasing.join()
        page.wait_text("Enqueued a job: 1", ".messagelist")
        assert db.statuses() == {"queued": 1}

        enqueue(db, "k")
        choose(f"{JOBS}?kind=k", "delete").click()
        page.wait_text("Selected: 2.", "#ids")
        page.one("input[value=Yes]").click()
        page.wait_text("Deleted: 1", ".messagelist")
        for _ in range(2):  # the question, and the list with its tick
            page.driver.back()
            page.one("#result_list")
            assert (page.driver.current_url, page.all(".action-select:checked")) == (f"{address}{JOBS}?kind=k", [])
        page.quiet()


def test_a_dead_job_is_found_by_choices_and_shows_its_error_first(db, admin, address):
    dead(db, "other")
    job_id, _ = dead(db, "mail")
    db.execute("update supervisor.dead_letter set last_error = %s", [f"{EVIL}\nTraceback: {'x' * 300}"])
    enqueue(db, "mail")
    with started() as page:
        session = {"name": "sessionid", "value": admin.cookies["sessionid"].value, "url": address}
        page.driver.execute_cdp_cmd("Network.setCookie", session)
        page.size(*PHONE)
        page.open(address + JOBS)
        for name, value in (("status", "dead"), ("kind", "mail"), ("queue", "default")):
            page.one(f"select[name={name}] [value={value}]").click()
        page.one("#changelist-filter [type=submit]").click()
        page.one("select[name=kind] [value=mail][selected]")
        page.wait(lambda: page.script("return document.readyState") == "complete", 30, "the scripts have run")
        page.one("#action-toggle").click()
        page.wait_text("1 of 1 selected", ".action-counter")

        page.open(f"{address}{JOBS}{job_id}/change/")
        assert page.text("#job_form fieldset").startswith(f"Last error\n{EVIL}\nTraceback")
        assert page.script("return document.documentElement.scrollWidth") <= PHONE[0]
        assert [line for line in page.log() if "Uncaught" in line] == []
        page.quiet()


def test_a_filter_keeps_a_value_that_is_not_among_its_choices(admin):
    assert b'<option value="dead,running" selected>' in admin.get(f"{JOBS}?status=dead&status=running").content


def test_a_job_shows_its_cause_and_its_descendants(db, admin):
    [order], [webhook] = enqueue(db, "order"), enqueue(db, "webhook")
    db.execute(
        "insert into supervisor.cause (job_id, parent, type, name) values (%s, %s, 'enqueue', %s)",
        [webhook, order, EVIL],
    )
    page = admin.get(f"{JOBS}{order}/change/").content.decode()
    assert f"{JOBS}{webhook}/change/" in page.partition('id="caused"')[2]
    assert EVIL not in page
    assert f"of job {order}" in admin.get(f"{JOBS}{webhook}/change/").content.decode()
    listed = admin.get(f"{JOBS}?descendants_of={order}").context["cl"].result_list
    assert [job.pk for job in listed] == [webhook]


def test_the_page_of_a_workflow_says_what_its_child_jobs_wait_for(db, admin):
    [parent, child] = enqueue(db, "batch", count=2)
    db.execute(
        "update supervisor.job set headers = jsonb_build_object('supervisor-parent-job', %s::text) where id = %s",
        [parent, child],
    )
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, jobs)"
        " values (%s, 'parts', 1, 1, 'jobs', 'waiting', %s)",
        [parent, [child]],
    )
    page = admin.get(f"{JOBS}{parent}/change/").content.decode()
    summary = page.partition('id="child-summary"')[2].partition("</fieldset>")[0]
    assert "1 of 1 child job is unfinished: 1 waits for a worker in the queue default." in summary


def test_a_capped_count_is_marked(db, admin, monkeypatch):
    monkeypatch.setattr("supervisor.django.admin_base.MOST_COUNTED", 3)
    for added, is_capped in ((3, False), (1, True)):
        enqueue(db, "mail", count=added)
        for query in ("", "?q=ai", "?kind=mail"):
            assert (b"Only the latest 3 are" in admin.get(JOBS + query).content) == is_capped, query


def test_the_search_pages_through_the_jobs_only_for_a_part_of_a_kind(db, admin, monkeypatch):
    monkeypatch.setattr("supervisor.django.admin_search.WINDOW", 2)
    worker, [retired] = Holder(db), enqueue(db, "retired")
    worker.ack(*worker.claim().jobs)
    [keyed], [numbered] = enqueue(db, "k", unique_key="order:7"), enqueue(db, "v2")
    mails = enqueue(db, "mail", count=5)
    for term, found, windows in (
        ("order:7", [keyed], 1),
        (retired, [retired], 1),
        (keyed, [numbered, keyed], 4),
        ("AI", mails[::-1], 4),
        ("tire", [retired], 4),
    ):
        with CaptureQueriesContext(connection) as sent:
            assert [job.pk for job in admin.get(JOBS, {"q": term}).context["cl"].result_list] == found
        assert sum('"id" BETWEEN' in one["sql"] for one in sent) == windows, term


def test_no_list_reads_a_whole_table(db, admin, monkeypatch):
    monkeypatch.setattr("supervisor.django.admin_base.MOST_COUNTED", 60)
    monkeypatch.setattr("supervisor.django.admin_search.WINDOW", 60)
    fill(db, 20_000)
    rows_read = OWN_SCANS.replace("seq_scan", "seq_tup_read + idx_tup_fetch")
    for query in ("", "?p=2", "?q=4711", "?q=mail"):
        with transaction.atomic():
            [(before,)] = connection.connection.execute(rows_read)
            assert admin.get(JOBS + query).context["cl"].result_list
            [(after,)] = connection.connection.execute(rows_read)
        assert after - before < db.value("select count(*) from supervisor.job"), query
