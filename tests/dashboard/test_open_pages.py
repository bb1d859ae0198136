"""Pages in a real browser that stay open, outlive their session, or have long names to show."""

import pytest
from selenium.webdriver.support.select import Select

from supervisor import NewEvent, enqueue
from supervisor.schedules import add_schedule
from tests.dashboard.parked_events import park
from tests.support.browser import PHONE, WIDE
from tests.support.failed_jobs import fail
from tests.support.schedule_editing import fill

pytestmark = pytest.mark.slow

TOKEN = "a token of many letters"
LONG = "orders" * 25
ANSWER_WITHOUT_FINDINGS = """
const realFetch = fetch;
window.fetch = async (...request) => {
  const page = new DOMParser().parseFromString(await (await realFetch(...request)).text(), "text/html");
  page.getElementById("doctor").outerHTML = arguments[0];
  page.body.dataset.refresh = "0.1";
  return new Response(page.documentElement.outerHTML);
};
window.refreshes = 0;
document.addEventListener("refreshed", () => (window.refreshes += 1));
"""
SQUEEZED_CELLS = """
return [...document.querySelectorAll("main tbody :is(th, td)")]
  .filter((cell) => cell.clientWidth > 0 && cell.clientWidth < 60 && cell.innerText.length > 40)
  .map((cell) => cell.innerText);
"""


def test_health_keeps_its_findings_if_a_process_without_any_answers(dashboard, browser):
    page = dashboard()
    page.wait_json("/health", lambda data: data["doctor"], 30)
    browser.open(f"{page.address}/health")
    browser.screenshot("health")
    browser.script(ANSWER_WITHOUT_FINDINGS, '<div id="doctor" data-live data-pending>The checks are running…</div>')
    browser.script("document.body.dataset.refresh = '0.1'; return import('/static/live.js?again')")

    browser.wait(lambda: browser.script("return refreshes") >= 2, 20, "two refreshes")
    assert "checks are ok" in browser.text("#doctor")


def test_one_kind_of_a_failure_is_retried(db, dashboard, browser):
    invoices = fail(db, "ApiError: HTTP 503", dead=True, jobs=3, kind="invoice.send")
    refunds = fail(db, "ApiError: HTTP 503", dead=True, jobs=5, kind="refund.issue")
    fail(db, "ApiError: HTTP 503", dead=True, jobs=2, kind="mail.send")
    page, queued = dashboard(), "select array_agg(id order by id) from supervisor.job"

    browser.open(f"{page.address}/failures?q=Invoice")
    browser.screenshot("failures-one-kind")
    browser.one("#failures button[value=retry]").click()
    browser.wait_text("Retry 3 jobs?", "h1")
    browser.one("#command button").click()
    browser.wait_text("3 jobs requeued", ".notice.good")
    assert db.value(queued) == invoices

    browser.open(f"{page.address}/failures")
    Select(browser.one("#failures select")).select_by_value("refund.issue")
    browser.one("#failures button[value=retry]").click()
    browser.wait_text("Retry 5 jobs?", "h1")
    browser.one("#command button").click()
    browser.wait_text("5 jobs requeued", ".notice.good")
    assert db.value(queued) == invoices + refunds


def test_signing_out_late_and_an_old_login_page_lead_to_the_login_form(dashboard, browser):
    old, new = dashboard(dashboard_token=TOKEN), dashboard(dashboard_token=TOKEN + "2")
    browser.open(old.address)
    fill(browser, "token", f"{TOKEN}\n")
    browser.one("#live").click()
    browser.driver.delete_all_cookies()
    browser.one(".top form button").click()
    browser.one("input[name=token]")

    browser.open(f"{old.address}/queues")
    form = browser.script("return document.querySelector('form.login').innerHTML")
    browser.open(f"{new.address}/login")  # the address of the page stays, but the token behind it changes
    browser.script("document.querySelector('form.login').innerHTML = arguments[0]", form)
    browser.driver.delete_all_cookies()
    fill(browser, "token", f"{TOKEN}2\n")
    browser.wait_text("The login page was out of date", "main")
    browser.screenshot("login-outdated")
    fill(browser, "token", f"{TOKEN}2\n")
    browser.one("#queues")


def test_long_names_break_no_table(db, service, dashboard, browser):
    conn = db.connect()
    park(db, NewEvent(LONG, key="customer-1234567"), error=f"no stream takes the subject {LONG!r}")
    add_schedule(conn, LONG, LONG[:120], cron="0 6 1 1 *")
    fail(db, f"ValueError: {LONG}", dead=True, kind=LONG[:120])
    parent = enqueue(conn, "w.long_names", {"name": LONG}).id
    service(handlers="tests.dashboard.waiting_handlers", processes=1)
    db.wait_for("select waits_for from supervisor.jobs where id = %s", "message", 30, params=[parent])
    page = dashboard()

    for path in ("/", "/outbox", "/jobs", f"/jobs/{parent}", "/workflows", "/failures", "/queues", "/schedules"):
        browser.open(page.address + path)
        for width, height in (PHONE, (800, 900), WIDE):
            browser.size(width, height)
            browser.screenshot(f"long{path.replace('/', '-')}-{width}")
            assert browser.script("return document.documentElement.scrollWidth") <= width, (path, width)
            assert browser.script(SQUEEZED_CELLS) == [], (path, width)
