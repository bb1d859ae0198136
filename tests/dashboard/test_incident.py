"""In a staged incident, three questions are each answered within two clicks of the overview, also on a phone."""

import re
import threading

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.backlog import add_due, record
from tests.support.browser import PHONE, WIDE
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

BACKLOG = 50_000
PER_MINUTE = 1_200


@pytest.fixture
def producer(db):
    """A thread that adds jobs faster than the workers do them, once it is started."""
    over = threading.Event()

    def produce():
        with db.connect() as conn:
            while not over.wait(1):
                conn.execute("select supervisor.enqueue('image.resize', '{\"n\": 0}') from generate_series(1, 30)")

    yield (thread := threading.Thread(target=produce))
    over.set()
    if thread.ident:
        thread.join()


def stage(db, service):
    """A growing backlog, a hung job, a dead workflow, and many later dead jobs of two causes."""
    handlers = "tests.dashboard.incident_handlers"
    service(handlers=handlers, processes=1, concurrency=6, watch_every_s=1, drain_timeout_s=0.1, health_port="auto")
    enqueue(db, "report.export", count=20)
    [workflow] = enqueue(db, "order.fulfil", {"order_id": 48213, "address": ""})
    db.wait_for("select count(*)::int from supervisor.dead_letter", 1, 30)
    enqueue(db, "invoice.render", {"country": "NO"}, count=30)
    enqueue(db, "email.receipt", {"to": "ann@example.com"}, count=12)
    db.wait_for("select sum(done + dead)::int from supervisor.run_stats where period_s = 21600", 63, 60)
    [hung] = enqueue(db, "report.export", {"hang": True})
    wait_until(lambda: job(db, hung)["status"] == "running", 30, "it runs")
    then = db.value("select now() - interval '6 min'")
    db.execute("update supervisor.job set started_at = %s, run_at = %s, created_at = %s", [then] * 3)
    db.execute("delete from supervisor.figure")
    record(db.connect(), {60 * back: {"media": BACKLOG - PER_MINUTE * back} for back in range(40, -1, -1)})
    add_due(db, "media", BACKLOG, kind="image.resize", waited_s=40 * 60)
    db.execute("select supervisor.discover()")
    db.wait_for("select count(*) > 0 from supervisor.figure where name = 'depths'", True, 60)
    return hung, workflow


@pytest.mark.parametrize(("look", "size"), [("desktop", WIDE), ("phone", PHONE)])
def test_the_person_on_call_gets_answers(db, service, dashboard, browser, producer, look, size):
    hung, workflow = stage(db, service)
    producer.start()
    page = dashboard()
    browser.size(*size)

    def keep(name):
        browser.screenshot(f"incident-{look}-{name}")
        assert browser.script("return document.documentElement.scrollWidth") <= size[0], name

    def click(selector, words=""):
        [*_, link] = browser.wait(lambda: [one for one in browser.all(selector) if words in one.text], 30, selector)
        link.click()

    def edit(old, new):
        field = browser.one("#correct textarea")
        text = field.get_property("value")
        field.send_keys(Keys.CONTROL, "a", Keys.NULL, text.replace(old, new))
        click("#correct button", "Save")

    def on_the_screen(selector):
        top = browser.script("return document.querySelector(arguments[0]).getBoundingClientRect().top", selector)
        return 0 <= top < size[1] - 100

    # How large is the backlog, and is it shrinking? No click.
    browser.open(page.address)
    browser.wait_text("may be stuck", "#remarks", 30)
    browser.wait_text("growing by", "#backlog", 30)
    shown = int(re.search(r"about (\d\d),000", browser.text("#backlog"))[1]) * 1000
    assert shown == pytest.approx(db.value("select count(*) from supervisor.job"), rel=0.05)
    assert on_the_screen("#backlog")
    keep("1-overview")
    click("#backlog a")
    browser.wait_text("growing by", "#chart-backlog")
    keep("2-charts")
    browser.open(f"{page.address}/queues")
    keep("2-queues")

    # What is stuck? One click.
    browser.open(page.address)
    click("#remarks a", f"Job {hung} (report.export) may be stuck")
    browser.wait_text("upload_finished.wait()", "#stack", 30)
    assert on_the_screen("#stack")
    keep("3-stuck")

    # How do I repair this workflow? Two clicks.
    browser.open(page.address)
    click("#remarks a", "runs failed")
    browser.wait_text("no VAT rate", "#failures")
    assert len(browser.all("#failures tbody tr")) == 3
    keep("4-failures")
    click(f"#failures a[href$='/jobs/{workflow}']")
    browser.wait_text("choose a step to repeat", "#repair")
    assert on_the_screen("#repair")
    assert browser.all("button[value=retry]") == []
    keep("5-workflow")

    # The repair itself.
    keys = dict(db.rows("select name, value #>> '{}' from supervisor.step where job_id = %s", [workflow]))
    click("#correct summary")
    edit('""', "[1]")
    browser.wait_text("address", "#correct [role=alert]")
    keep("6-edit-refused")
    edit("[1]", '"1 Main Street"')
    browser.wait_text("The job was updated")
    assert browser.one("#repair select").get_property("value") == ""
    click("#repair option", "charge")
    click("#repair button", "Preview")
    browser.wait_text("charge runs again, with the same idempotency key", "#command")
    click("#command a", "Use new keys")
    browser.wait_text("charge runs again, with a new idempotency key", "#command")
    keep("7-retry-preview")
    click("#command button")
    browser.wait_text("Waiting for the signal", "#job", 60)
    after = dict(db.rows("select name, value #>> '{}' from supervisor.step where job_id = %s", [workflow]))
    assert (after["reserve"] == keys["reserve"], after["charge"] == keys["charge"]) == (True, False)
    keep("8-waiting")
    browser.one("#signals input[name=value]").send_keys('{"signed": true}', Keys.ENTER)
    browser.wait_text('"signed": true', "#value")
    keep("9-signal")
    click("#command button")
    browser.wait_text("done", "#job h1 .status", 60)

    browser.open(f"{page.address}/jobs?status=dead")
    assert on_the_screen("#list tbody tr")
    assert "dead 42" in browser.text("#counts")
    keep("10-dead-jobs")
    click("#list tbody input")
    assert browser.one("#list button[value=retry]").is_displayed()
    if size == PHONE:
        click("#tools")
    assert browser.one("form.filter input[name=kind]").is_displayed()
    keep("11-filters")
    browser.quiet()
