"""The dashboard as an operator uses it: in a browser, with a supervisor that runs the jobs."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browser import PHONE, WIDE, Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import enqueue, job
from tests.support.logs import store_log
from tests.support.run_stats import fill_month
from tests.support.schedules import declare, entry
from tests.support.service import Service
from tests.support.sizes import FULL

pytestmark = pytest.mark.slow

Start = Callable[..., Dashboard]


def test_a_click_on_retry_is_seen_to_run_the_job(
    db: Database, service: Callable[..., Service], dashboard: Start, browser: Browser
) -> None:
    """The user starts at the list of dead jobs and never reloads the page."""
    [job_id] = enqueue(db, "t.fail", {"times": 1}, max_attempts=1)
    service(processes=1)
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[job_id])
    page = dashboard()
    browser.open(f"{page.address}/jobs?status=dead")
    browser.one(f"#job-{job_id} a").click()
    browser.wait_text("attempt 1 failed", "#timeline")

    db.execute("update supervisor.dead_letter set payload = '{\"times\": 0}' where id = %s", [job_id])
    browser.wait_text('"times": 0', "#payload", 30)
    browser.one("#orders button[value=retry]").click()

    browser.wait_text("1 job requeued.", ".notice.good")
    browser.wait_text("done", "#job h1 .status")
    assert db.effects("done") == {job_id: 1}
    browser.quiet()


def test_a_running_job_is_watched_and_cancelled(
    db: Database, service: Callable[..., Service], dashboard: Start, browser: Browser
) -> None:
    [job_id] = enqueue(db, "t.sleep", {"seconds": 300})
    service(processes=1, lease_s=9)
    page = dashboard()
    browser.open(page.address)
    browser.wait_text("t.sleep", f"#run-{job_id}")
    browser.one(f"#run-{job_id} a").click()
    browser.wait_text("running", "#job h1 .status")
    assert "running for" in browser.text("#facts")

    browser.one("#orders button[value=cancel]").click()

    browser.wait_text("1 job running and asked to stop.", "main > .notice")
    browser.wait_text("cancelled", "#job h1 .status")
    browser.open(page.address)
    browser.wait(lambda: not browser.all(f"#run-{job_id}"), 10, "the overview no longer shows it")
    browser.quiet()


def test_a_job_is_rescheduled_by_keyboard_alone(db: Database, dashboard: Start, browser: Browser) -> None:
    """Tab and Enter reach every control, and the focus is visible."""
    [job_id] = enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    browser.open(f"{page.address}/jobs/{job_id}")

    def focused() -> str:
        return str(browser.script("return document.activeElement.innerText || document.activeElement.name || ''"))

    def tab_to(wanted: str) -> None:
        for _ in range(40):
            browser.press(Keys.TAB)
            if focused().strip() == wanted:
                return
        pytest.fail(f"Tab never came to {wanted!r}")

    browser.press(Keys.TAB)
    assert focused() == "Skip to content", "the first Tab leads past the navigation"
    tab_to("Reschedule")
    outline = browser.script("return getComputedStyle(document.activeElement).outlineStyle")
    assert outline == "solid", "the focus is visible"
    browser.driver.switch_to.active_element.send_keys(Keys.ENTER)
    tab_to("in")
    browser.driver.switch_to.active_element.send_keys("90", Keys.ENTER)

    browser.wait_text("1 job rescheduled.", ".notice.good")
    due = datetime.fromisoformat(job(db, job_id)["run_at"])
    assert timedelta(minutes=88) < due - datetime.now(UTC) < timedelta(minutes=91)


def test_a_refresh_keeps_the_focus_and_the_scroll_position(db: Database, dashboard: Start, browser: Browser) -> None:
    """New rows appear without a reload. The table element, the focus and the scroll position stay."""
    enqueue(db, "t.noop", count=40, delay=3600)
    page = dashboard()
    browser.open(f"{page.address}/jobs")
    browser.script(
        "window.table = document.querySelector('#list table'); window.scrollTo(0, 300);"
        "window.link = document.querySelector('#list tbody tr:nth-child(12) a'); link.focus({preventScroll: true});"
        "window.top_before = link.getBoundingClientRect().top;"
    )

    [newest] = enqueue(db, "t.noop", delay=7200)

    browser.one(f"#job-{newest}", 15)
    assert browser.script("return table === document.querySelector('#list table')"), "the table was built anew"
    assert browser.script("return link === document.activeElement"), "the focus was lost"
    moved = browser.script("return Math.abs(link.getBoundingClientRect().top - top_before)")
    assert moved < 2, f"what was being read moved by {moved} pixels"
    browser.script("document.querySelector('input[name=id]').click()")
    [later] = enqueue(db, "t.noop", delay=7200)
    page.wait_json("/jobs", lambda data: data["jobs"][0]["id"] == later)
    assert not browser.all(f"#job-{later}"), "a list in which something is chosen stands still"
    browser.quiet()


def test_expanded_sections_stay_open(db: Database, dashboard: Start, browser: Browser) -> None:
    [job_id] = enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    browser.open(f"{page.address}/jobs/{job_id}")
    browser.one("#move summary").click()
    browser.script("document.activeElement.blur()")
    db.execute("update supervisor.job set last_error = 'fresh news', errors = '[]' where id = %s", [job_id])
    browser.wait_text("fresh news", "#timeline")
    assert browser.one("#move").get_attribute("open") is not None


def test_log_lines_appear_on_the_open_page_of_their_job(db: Database, dashboard: Start, browser: Browser) -> None:
    [job_id] = enqueue(db, "t.noop")
    page = dashboard()
    browser.open(f"{page.address}/jobs/{job_id}")
    assert "The job has logged nothing" in browser.text("#log")
    store_log(db, job_id, [f"line {n}" for n in range(230)])
    browser.wait_text("30 lines omitted", "#log .gap")
    assert browser.text("#log li:last-child div").strip() == "line 229"
    assert page.json(f"/jobs/{job_id}")["logs"][0]["lines"][0]["message"] == "line 0"


def test_an_open_page_leads_to_the_login_when_its_session_ends(dashboard: Start, browser: Browser) -> None:
    page = dashboard(dashboard_token="a token of many letters")
    browser.open(page.address)
    browser.one("input[name=token]").send_keys("a token of many letters", Keys.ENTER)
    browser.one("#totals")
    browser.driver.execute_cdp_cmd("Network.clearBrowserCookies", {})
    browser.one("input[name=token]", 15)
    assert browser.driver.current_url == f"{page.address}/login?to=%2F"
    browser.quiet()


def test_chosen_jobs_are_cancelled_together(db: Database, dashboard: Start, browser: Browser) -> None:
    ids = enqueue(db, "t.noop", count=5, delay=3600, queue="mail")
    page = dashboard()
    browser.open(f"{page.address}/jobs?queue=mail&status=scheduled")
    browser.one("[data-choose-all]").click()
    browser.one(f"input[value='{ids[0]}']").click()

    browser.one("button[value=cancel]").click()
    browser.wait_text("t.noop 4 queued", "#groups")
    browser.one("#command button").click()

    browser.wait_text("4 jobs cancelled.", ".notice.good")
    assert browser.driver.current_url.startswith(f"{page.address}/jobs?status=scheduled&queue=mail") or (
        "queue=mail" in browser.driver.current_url
    )
    assert job(db, ids[0])["status"] == "queued"
    assert {job(db, one)["status"] for one in ids[1:]} == {"cancelled"}


def test_everything_works_without_scripts(db: Database, dashboard: Start, browser: Browser) -> None:
    [job_id] = enqueue(db, "t.noop", delay=3600)
    page = dashboard()
    browser.open(page.address)
    browser.without_scripts()
    for path in ("/", "/jobs", "/queues", "/health", f"/jobs/{job_id}"):
        browser.open(page.address + path)
        assert browser.all("main h1"), path
    browser.one("#orders button[value=cancel]").click()
    browser.wait_text("1 job cancelled.")
    assert job(db, job_id)["status"] == "cancelled"


def test_a_queue_is_paused_limited_and_opened_again(db: Database, dashboard: Start, browser: Browser) -> None:
    enqueue(db, "t.noop", queue="mail", count=3)
    page = dashboard()
    browser.open(f"{page.address}/queues")
    browser.one("button[value=pause]").click()
    browser.wait_text("Paused the queue mail.", ".notice.good")
    assert browser.one(".badge").text == "paused"
    assert db.value("select paused_by from supervisor.queue where name = 'mail'") == "the dashboard"
    browser.open(page.address)
    assert "Queue mail is paused, with a backlog of 3 jobs." in browser.text("#remarks")

    browser.open(f"{page.address}/queues")
    browser.one("button[value=resume]").click()
    browser.wait_text("Resumed the queue mail.", ".notice.good")
    browser.one("summary").click()
    browser.one("input[name=max_running]").send_keys("2", Keys.ENTER)
    browser.wait_text("set the concurrency limit to 2.", ".notice.good")
    assert db.value("select max_running from supervisor.queue where name = 'mail'") == 2
    assert browser.one(".badge").text == "uncounted", "no supervisor runs"
    browser.one("summary").click()
    browser.one("input[name=rate]").send_keys("100/min", Keys.ENTER)
    browser.wait_text("set the rate limit to 100/min.", ".notice.good")
    assert "at most 2 running" in browser.text("#queues")
    assert "rate limit 100/min" in browser.text("#queues")
    browser.one("summary").click()
    browser.one("input[name=rate]").send_keys("2/week", Keys.ENTER)
    browser.wait_text("must be like 10/s")
    assert db.value("select rate_limit from supervisor.queue where rate_period = '1 min'") == 100


@pytest.mark.timeout(240)
def test_every_page_fits_its_window_and_is_saved_as_a_screenshot(
    db: Database, service: Callable[..., Service], dashboard: Start, browser: Browser
) -> None:
    """No page is wider than its window; the pictures are for people to look at."""
    service(processes=2, concurrency=3, lease_s=9, name="shop-eu-1")
    running, dead = _busy(db)
    page = dashboard(dashboard_token="a token of many letters")
    shown = {
        "overview": "/",
        "charts": "/charts",
        "charts-month": "/charts?range=30d&by=queue",
        "jobs": f"/jobs?before={running[-1] + 4}",
        "jobs-all": "/jobs/all?order=cancel&queue=report",
        "jobs-running": "/jobs?status=running",
        "jobs-search": '/jobs?status=dead&q={"user_id":+7}',
        "job-dead": f"/jobs/{dead[0]}",
        "job-crashed": f"/jobs/{dead[-1]}",
        "job-running": f"/jobs/{running[0]}",
        "workflows": "/workflows",
        "queues": "/queues",
        "schedules": "/schedules",
        "health": "/health",
        "not-found": "/jobs/987654321",
    }
    browser.open(page.address)
    _look_at(browser, "login")
    browser.one("input[name=token]").send_keys("a token of many letters", Keys.ENTER)
    browser.one("#totals")
    for name, path in shown.items():
        browser.open(page.address + path)
        if name == "overview":
            browser.one(f"#run-{running[0]}")
        if name == "health":
            browser.wait(lambda: "The checks are running" not in browser.text("#doctor"), 30, "the doctor's findings")
        _look_at(browser, name)


def _look_at(browser: Browser, name: str) -> None:
    """Check the open page at both widths. Pictures take most of the time, so only the full run keeps all of them."""
    for look, size in (("phone", PHONE), ("wide", WIDE)):
        browser.size(*size)
        wide = browser.script("return document.documentElement.scrollWidth")
        assert wide <= size[0], f"{name} is {wide} pixels wide in a window of {size[0]}"
        if FULL or name == "overview":
            browser.screenshot(f"{look}-{name}")
    if FULL or name == "charts-month":
        browser.dark()
        browser.screenshot(f"dark-{name}")
        browser.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": []})
    browser.quiet()


def _busy(db: Database) -> tuple[list[int], list[int]]:
    """Fill the queue as after an hour of work. Returns the ids of the running jobs and of the dead jobs."""
    dead = enqueue(db, "t.cancel", {"reason": "the customer is gone"}, count=2, queue="billing")
    dead += enqueue(db, "t.fail", {}, count=2, queue="email", max_attempts=1)
    dead += enqueue(db, "t.effect", {"user_id": 7, "note": 1}, queue="email")
    dead += enqueue(db, "t.exit", {}, queue="billing", max_crashes=1)
    db.wait_for("select count(*)::int from supervisor.dead_letter", len(dead), 30)
    running = enqueue(db, "t.sleep", {"seconds": 600}, count=3)
    running += enqueue(db, "t.sleep_sync", {"seconds": 600}, count=2, queue="report")
    db.wait_for("select count(*)::int from supervisor.job where lease is not null", len(running))
    enqueue(db, "t.noop", count=1200, queue="report", delay=3600)
    night = entry("report.daily", "report.daily", cron="30 2 * * *", tz="America/Argentina/ComodRivadavia")
    monthly = entry("report.daily:monthly", "report.daily", cron="0 6 L * *", missed=3)
    declare(db, night, monthly, kinds=("report.daily",), ttl_s=3600.0)
    db.rows("select supervisor.set_schedule('report.daily', cron => '15 3 * * MON-FRI', by => 'ann')")
    db.rows("select supervisor.pause_schedule('report.daily:monthly', by => 'ann')")
    enqueue(db, "t.noop", count=30, queue="imports")
    db.execute(
        "insert into supervisor.tally select date_trunc('minute', now()) - n * interval '1 min', q, e,"
        " (k * (1.2 + sin(n / 6.0)) * (0.6 + random()))::int from generate_series(1, 59) n,"
        " (values ('default', 40), ('email', 90), ('report', 8), ('billing', 15)) v(q, k),"
        " (values ('done'), ('failed')) w(e) where e = 'done' or (n between 20 and 24 and q = 'email')"
    )
    fill_month(db, [("email", "email.welcome"), ("billing", "invoice.charge"), ("report", "report.daily")])
    store_log(db, dead[0], ["looking up customer 7", "the shop answered 410 Gone"], attempt=2)
    return running, dead


def test_a_job_is_edited_in_its_form(db: Database, dashboard: Start, browser: Browser) -> None:
    [job_id] = enqueue(db, "t.noop", delay=3600)
    browser.open(f"{dashboard().address}/jobs/{job_id}")
    browser.one("#correct summary").click()
    browser.one("#correct input[name=arguments]").send_keys('{"to": "ann"}')
    browser.one("#correct input[name=to_priority]").send_keys("3", Keys.ENTER)
    browser.wait_text("the argument to; the priority from 0 to 3", "#timeline")
