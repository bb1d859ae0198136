"""Hurried operators who work in pairs, in a real browser. django/test_every_action.py has the rules of all forms."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys

from supervisor import NewEvent, cancel_jobs
from supervisor.schedules import add_schedule, set_schedule
from tests.dashboard.action_table import TABLE
from tests.dashboard.parked_events import park, parked
from tests.support.cli import Cli
from tests.support.failed_jobs import fail
from tests.support.jobs import dead, enqueue, job
from tests.support.proxy import Proxy
from tests.support.schedule_editing import fill, overrides

pytestmark = pytest.mark.slow

TOKEN = "a token of many letters"


def press(browser, label):
    """Click the visible button with this label, and wait for the next page."""
    [button] = [one for one in browser.all("main button") if one.text == label]
    browser.script("window.isOld = true")
    button.click()
    browser.wait(
        lambda: browser.script("return !window.isOld && document.readyState == 'complete'"), 20, "the next page"
    )


def value(browser, selector):
    return browser.one(selector).get_attribute("value")


def sign_in(browser, page):
    browser.open(page.address)
    fill(browser, "token", f"{TOKEN}\n")
    browser.one("#remarks")


def test_retry_all_names_every_kind_and_leaves_other_statuses_and_later_jobs_alone(db, dashboard, browser, tmp_path):
    retried = fail(db, "ApiError: HTTP 503 for 7", dead=True, jobs=2, kind="refund.issue")
    retried += fail(db, "ApiError: HTTP 503 for 8", dead=True, jobs=4, kind="invoice.send")
    fail(db, "ApiError: HTTP 402 for 9", dead=True, jobs=3, kind="invoice.send")
    page = dashboard()
    for text, counts in {"refund": [6], "HTTP 404": [], "HTTP 402 for 12": [3], "invoice ": [3, 6]}.items():
        assert [row["dead"] for row in page.json(f"/failures?q={text}")["failures"]] == counts, text
    listed = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)("jobs", "failures", "--json").document["failures"]
    assert [(row["message"], row["kinds"]) for row in listed] == [
        ("HTTP 402 for #", ["invoice.send"]),
        ("HTTP 503 for #", ["invoice.send", "refund.issue"]),
    ]
    browser.open(f"{page.address}/failures?q=503")
    assert "invoice.send\nrefund.issue" in browser.text("#failures")
    browser.screenshot("failure-kinds")

    press(browser, "Retry all…")
    assert [row.text for row in browser.all("#groups tbody tr")] == [
        "invoice.send 4 dead ApiError: HTTP 503 for #",
        "refund.issue 2 dead ApiError: HTTP 503 for #",
    ]
    browser.screenshot("failure-question")
    assert db.statuses() == {"dead": 9}
    fail(db, "ApiError: HTTP 503 for 1", dead=True, kind="payout")
    press(browser, "Retry 6 jobs")

    assert "invoice.send, refund.issue" in browser.text(".notice.good")
    assert [row[0] for row in db.rows("select id from supervisor.job order by id")] == retried
    browser.quiet()


def test_enter_sends_nothing_that_cannot_be_undone(db, dashboard, browser):
    events, (job_id, _) = park(db, NewEvent("t")), dead(db, "k")
    [later] = enqueue(db, "later", delay=3600)
    page = dashboard()
    for path, clicks, field in (
        ("/outbox", ["#parked input[name=id]"], "#parked input[name=id]"),
        ("/jobs?status=dead", ["#list input[name=id]"], "#list input[name=id]"),
        ("/jobs/all?order=reschedule", [], "input[name=in]"),
    ):
        browser.open(page.address + path)
        browser.script("addEventListener('submit', (event) => (window.sentBy = event.submitter?.formMethod))")
        for selector in clicks:
            browser.one(selector).click()
        browser.one(field).send_keys(Keys.ENTER)
        assert browser.script("return window.sentBy") == "dialog", path
    browser.open(f"{page.address}/jobs/{later}")
    browser.one("#move summary").click()
    browser.one("input[name=in]").send_keys(Keys.ENTER)
    browser.wait_text("Give a delay or a point in time.")

    assert (parked(db), job(db, job_id)["status"]) == (events, "dead")
    assert db.value("select run_at > now() from supervisor.job")


@pytest.mark.parametrize("zone", ["UTC", ""])
def test_saving_a_schedule_does_not_undo_the_change_of_a_colleague(zone, db, dashboard, browser):
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *")
    browser.open(f"{dashboard().address}/schedules/edit?name=nightly")
    fill(browser, "tz", zone)
    fill(browser, "cron", "0 4 * * *")
    press(browser, "Preview")
    set_schedule(db.connect(), "nightly", tz="Asia/Tokyo")

    press(browser, "Save")

    assert browser.text("#differences") == "The time zone of schedule nightly was UTC, and is now Asia/Tokyo."
    assert overrides(db) == [("nightly", None, "Asia/Tokyo")]
    browser.screenshot("schedule-outdated")
    press(browser, "Preview")
    assert "0 4 * * * in Asia/Tokyo" in browser.text("#preview")
    press(browser, "Save")
    assert overrides(db) == [("nightly", "0 4 * * *", "Asia/Tokyo")]


def test_a_queue_that_was_paused_after_the_question_is_not_resumed(db, dashboard, browser):
    db.execute("select supervisor.pause_queue('a'), supervisor.pause_queue('b')")
    browser.open(f"{dashboard().address}/queues/all?order=resume")
    db.execute("select supervisor.pause_queue('c')")

    press(browser, "Resume them")

    assert "was a, b, and is now a, b, c." in browser.text("#differences")
    assert db.value("select count(*) from supervisor.queue where paused_at is not null") == 3


def test_an_open_edit_hides_the_retry_that_would_run_the_old_payload(db, dashboard, browser):
    job_id, _ = dead(db, "k", '{"to": "ann"}')
    browser.open(f"{dashboard().address}/jobs/{job_id}")
    retry = browser.one("#orders button[value=retry]")
    for is_displayed in (False, True):
        browser.one("#correct summary").click()
        assert retry.is_displayed() == is_displayed
        browser.screenshot(f"edit-{'closed' if is_displayed else 'open'}")


def test_a_retry_of_cancelled_jobs_finds_them_and_says_that_they_run_early(db, dashboard, browser):
    ids = enqueue(db, "k", count=1200, delay=3600)
    cancel_jobs(db.connect(), kind="k")
    page = dashboard()
    browser.open(f"{page.address}/jobs/{ids[0]}")
    press(browser, "Retry")
    assert "1 job was cancelled before it was due. A retry runs it at once" in browser.text("#not-due")

    browser.open(f"{page.address}/jobs/all?order=retry&kind=k")
    assert "a retry takes only dead jobs. 1,200 cancelled jobs match" in browser.text("#cancelled")
    assert "rejected" not in browser.text("#command")
    browser.one("#cancelled a").click()
    browser.wait_text("1,200 jobs were cancelled before they were due", "#not-due")
    assert db.statuses() == {"cancelled": 1200}


@pytest.mark.parametrize("name", ["send a signal", "edit a job", "cancel a job", "retry all matches", "run a schedule"])
def test_a_double_click_reports_what_the_first_click_has_done(name, db, dashboard, browser):
    row = TABLE[name]
    row.prepare(db)
    jobs = sum(db.statuses().values()) + (name == "run a schedule")
    browser.open(dashboard().address + row.page)
    if name == "edit a job":
        browser.one("#correct summary").click()
    for field, text in row.typed.items():
        browser.one(f"[name={field}]").clear()
        browser.one(f"[name={field}]").send_keys(text)
    if len(row.buttons) > 1:
        press(browser, f"{row.buttons[0]}…")
    [button] = [one for one in browser.all("main button") if one.text == row.buttons[-1]]
    holder = db.connect(autocommit=False)  # so that the first request is still running at the second click
    holder.execute("lock table supervisor.submission")

    def release():
        db.wait_for(
            "select count(*) from pg_locks where not granted and relation = 'supervisor.submission'::regclass", 2
        )
        holder.rollback()

    releasing = threading.Thread(target=release)
    releasing.start()
    browser.script("arguments[0].click(); setTimeout(() => arguments[0].click(), 300)", button)
    releasing.join()

    browser.wait_text(row.answer, "main .notice")
    assert sum(db.statuses().values()) == jobs


def ticked(browser):
    return [int(box.get_attribute("value")) for box in browser.all("input[name=id]:checked")]


def test_after_back_no_tick_has_moved_to_another_row(db, dashboard, browser):
    first, second, third = park(db, *(NewEvent(topic) for topic in "abc"))
    jobs = [dead(db, "k")[0] for _ in range(3)]
    address = dashboard().address
    for path, one, button in (("/jobs?status=dead", jobs[-1], "Retry"), ("/outbox", first, "Replay")):
        browser.open(address + path)
        browser.one(f"input[name=id][value='{one}']").click()
        press(browser, button)
        browser.driver.back()
        browser.wait(lambda: len(browser.all("tbody [name=id]")) == 2, 10, "the list without that row")
        assert ticked(browser) == [], path

    browser.one(f"input[name=id][value='{third}']").click()
    press(browser, "Drop…")
    assert (browser.text("h1"), browser.text("#events tbody").split()[:2]) == ("Drop 1 event?", [str(third), "c"])
    browser.screenshot("drop-question")
    press(browser, "Drop 1 event")
    assert parked(db) == [second]


def test_the_second_click_of_a_double_click_does_not_hit_the_next_page(db, dashboard, browser):
    [job_id] = enqueue(db, "k")
    cancel_jobs(db.connect(), job_id)
    browser.open(f"{dashboard().address}/jobs/{job_id}")
    browser.driver.execute_cdp_cmd("Animation.setPlaybackRate", {"playbackRate": 0})  # however slow this machine is
    try:
        browser.script("document.querySelector('#orders button[value=retry]').click()")
        button = browser.one("#orders button[value=cancel]")
        browser.script("addEventListener('click', (event) => (window.hit = event.target.tagName))")
        ActionChains(browser.driver).click(button).perform()
        assert browser.script("return window.hit") == "FORM"
    finally:
        browser.driver.execute_cdp_cmd("Animation.setPlaybackRate", {"playbackRate": 1})
    assert db.statuses() == {"queued": 1}
    press(browser, "Cancel")
    assert db.statuses() == {"cancelled": 1}


def test_a_page_that_has_sent_a_form_to_another_tab_can_send_it_again(db, dashboard, browser):
    enqueue(db, "k")
    browser.open(f"{dashboard().address}/queues")
    first_tab, first_id = browser.driver.current_window_handle, value(browser, "#queues [name=submission]")
    button, is_paused = browser.one("#queues button"), "select count(paused_at) from supervisor.queue"
    browser.wait(lambda: browser.script("return !document.getAnimations().length"), 10, "the buttons take clicks")
    ActionChains(browser.driver).key_down(Keys.CONTROL).click(button).key_up(Keys.CONTROL).perform()
    db.wait_for(is_paused, 1)
    db.execute("select supervisor.resume_queue('default')")
    for tab in set(browser.driver.window_handles) - {first_tab}:
        browser.driver.switch_to.window(tab)
        browser.driver.close()
    browser.driver.switch_to.window(first_tab)
    browser.script("document.addEventListener('refreshed', () => (window.isFresh = true))")
    browser.wait(lambda: browser.script("return window.isFresh"), 20, "a refresh")
    browser.wait(lambda: value(browser, "#queues [name=submission]") != first_id, 10, "a new submission")
    browser.wait_text("Pause", "#queues button")

    press(browser, "Pause")

    assert db.value(is_paused) == 1


@pytest.mark.parametrize("name", ["retry ticked jobs", "retry all matches", "retry a failure", "edit a schedule"])
def test_back_leads_to_the_list_with_its_filters(name, db, dashboard, browser):
    row, address = TABLE[name], dashboard().address
    row.prepare(db)
    browser.open(address + row.page)
    if name == "retry ticked jobs":
        browser.one("[data-choose-all]").click()
    elif name == "edit a schedule":
        fill(browser, "cron", row.typed["cron"])
    for label in row.buttons:
        back_links = [link.get_attribute("href") for link in browser.all("main a.button") if link.text == "Back"]
        press(browser, "Retry all…" if label == "Retry all" else label)
    browser.one(".notice.good")

    browser.driver.back()

    browser.wait(lambda: browser.all("form.filter") and not browser.all(".question"), 10, "the list")
    assert [browser.driver.current_url] == back_links == [address + (row.back or row.page)]
    browser.quiet()


def test_an_edit_outlasts_an_outage(db, dashboard, browser):
    job_id, _ = dead(db, "k", '{"to": "ann"}')
    with Proxy(db.conninfo) as proxy:
        browser.open(f"{dashboard(env={'SUPERVISOR_DATABASE_URL': proxy.conninfo}).address}/jobs/{job_id}")
        browser.one("#correct summary").click()
        browser.one("textarea").clear()
        browser.one("textarea").send_keys('{"to":\n"bob"}')
        proxy.disconnect()

        press(browser, "Save and retry")

        assert "Nothing was changed" in browser.text("#refusal")
        assert "tries again" not in browser.text()
        assert value(browser, "textarea") == '{"to":\n"bob"}'
        browser.screenshot("form-in-outage")
        proxy.reconnect()
        press(browser, f"Send again: edit and retry job {job_id}")
        assert (job(db, job_id)["status"], job(db, job_id)["payload"]) == ("queued", {"to": "bob"})


def test_a_queue_that_no_handler_names_shows_its_own_failures(db, service, dashboard, browser):
    enqueue(db, "t.fail", {"times": 1}, count=5, max_attempts=1, queue="imports")
    service(processes=1, watch_every_s=1)
    db.wait_for("select sum(n)::int from supervisor.tally where queue = 'other' and event = 'dead'", 5, 30)
    page = dashboard()
    for path in ("/overview.json", "/queues.json"):
        [queue] = [queue for queue in page.json(path)["queues"] if queue["queue"] == "imports"]
        assert (queue["dead"], queue["bad_in_hour"]) == (5, 5)

    for name in ("other", "imports"):
        browser.open(f"{page.address}/charts?queue={name}")
        assert not browser.all("a[href*='/jobs?'][href*='queue=other']")
        browser.screenshot(f"charts-{name}")
        [link] = [link for link in browser.all("main a") if link.text == "5 dead"]
        link.click()
        browser.wait(lambda: len(browser.all("#list tbody th a")) == 5, 10, "the five dead jobs")


def test_dead_jobs_need_attention_until_they_are_dealt_with(db, dashboard, browser):
    fail(db, "ValueError: no", dead=True, jobs=39)
    db.execute("update supervisor.dead_letter set finished_at = now() - interval '2 h'")
    db.execute("update supervisor.failed_job set at = now() - interval '2 h'")
    page = dashboard()
    for selector, text in (("#totals a", "failures"), ("#remarks a", "39 jobs are dead")):
        browser.open(page.address)
        next(link for link in browser.all(selector) if link.text.startswith(text)).click()
        browser.wait_text("ValueError", "#failures")
    press(browser, "Retry all…")
    press(browser, "Retry 39 jobs")
    browser.open(page.address)
    assert "dead" not in browser.text("#remarks")


def test_an_answer_names_its_queue_and_is_gone_after_a_reload(db, dashboard, browser):
    enqueue(db, "k", queue="mail")
    browser.open(f"{dashboard().address}/queues")
    press(browser, "Pause")
    assert browser.text(".notice.good") == "Paused the queue mail. Running jobs continue."
    browser.driver.refresh()
    assert not browser.all(".notice.good")


def test_the_counts_follow_an_action_although_a_supervisor_has_stored_older_ones(db, service, dashboard, browser):
    enqueue(db, "later", count=6000, delay=3600)
    dead(db, "k")
    service(processes=1, watch_every_s=20)
    db.wait_for("select count(*) from supervisor.figure where name = 'depths' and value is not null", 1, 40)
    browser.open(f"{dashboard().address}/jobs?status=dead")
    assert "dead 1" in browser.text("#counts")
    browser.one("#list input[name=id]").click()
    press(browser, "Delete…")
    press(browser, "Delete job 6001")
    assert "dead 0" in browser.text("#counts")


def test_a_cancelled_workflow_waits_for_nothing_while_its_compensation_fails(db, service, dashboard, browser):
    service(handlers="tests.dashboard.story_handlers", processes=1, keep_payload=True)
    [job_id] = enqueue(db, "purchase")
    db.wait_for("select count(*) from supervisor.jobs where waits_for = 'signal'", 1, 30)
    cancel_jobs(db.connect(), job_id)
    browser.open(f"{dashboard().address}/jobs/{job_id}")
    browser.wait_text("has not been compensated", "#job", 30)
    browser.screenshot("cancelled-workflow")
    assert [state.text for state in browser.all("#steps .status")] == ["done", "failed", "cancelled"]
    assert "for the signal" not in browser.text("main")
    assert "signal" in browser.text("#spent"), "the time until the cancellation is still accounted for"


class OtherSite(BaseHTTPRequestHandler):
    def do_GET(self):
        address = self.server.target
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(
            f"<a href='{address}/jobs'>a</a><form method=post action='{address}/jobs/order'><button>".encode()
        )


def test_neither_another_site_nor_another_dashboard_signs_a_user_out(db, dashboard, browser):
    enqueue(db, "k")
    page, second = dashboard(dashboard_token=TOKEN), dashboard(dashboard_token=f"{TOKEN}2")
    sign_in(browser, page)
    browser.open(f"{page.address}/queues")
    first_tab = browser.driver.current_window_handle
    browser.driver.switch_to.new_window("tab")
    with ThreadingHTTPServer(("127.0.0.1", 0), OtherSite) as site:
        site.target = page.address
        threading.Thread(target=site.serve_forever, daemon=True).start()
        try:
            for selector, text in (("a", "The newest jobs come first"), ("button", "Log in first")):
                browser.open(f"http://localhost:{site.server_port}/")
                browser.one(selector).click()
                browser.wait_text(text)
            assert not browser.all("#refusal form"), "another site's form is not offered again"
            browser.open(second.address)
            fill(browser, "token", f"{TOKEN}2\n")
            browser.one("#remarks")
        finally:
            site.shutdown()
            browser.driver.close()
            browser.driver.switch_to.window(first_tab)

    press(browser, "Pause")
    assert "Paused the queue default" in browser.text(".notice.good")


def test_bad_input_leads_back_to_the_filled_form(db, dashboard, browser):
    [job_id] = enqueue(db, "k", delay=3600)
    park(db, NewEvent("t"))
    page = dashboard()
    browser.open(f"{page.address}/jobs?kind=k")
    browser.one(".filter summary").click()
    fill(browser, "arguments", "customer_id=42\n")
    browser.wait_text('such as {"customer_id": 42}', "main .notice.bad")
    assert (value(browser, "[name=arguments]"), value(browser, "[name=kind]")) == ("customer_id=42", "k")
    assert browser.one("[name=arguments]").is_displayed()
    browser.screenshot("filter-invalid")

    browser.open(f"{page.address}/jobs/{job_id}")
    browser.one("#move summary").click()
    fill(browser, "in", "abc\n")
    browser.wait_text("The delay must be a number", "#refusal")
    assert value(browser, "#refusal [name=in]") == "abc"
    browser.screenshot("postpone-invalid")
    fill(browser, "in", "5")
    press(browser, f"Send again: reschedule job {job_id}")
    browser.wait_text("1 job rescheduled.")

    browser.open(f"{page.address}/outbox")
    press(browser, "Replay")
    assert "No event was chosen" in browser.text("#refusal")
    assert browser.all("#parked input[name=id]")


def test_the_limits_of_a_queue_are_set_together_and_are_shown_as_they_can_be_typed(db, dashboard, browser):
    enqueue(db, "k")
    browser.open(f"{dashboard().address}/queues")
    for limit, typed, shown in (("3", "10 / s", "10/s"), ("4", "1000/30d", "1000/30d"), ("5", None, "1000/30d")):
        browser.one("#queues summary").click()
        fill(browser, "max_running", limit)
        if typed:
            fill(browser, "rate", typed)
        browser.screenshot("queue-limits")
        press(browser, "Set")
        assert browser.all(".notice.good")
        assert (value(browser, "[name=max_running]"), value(browser, "[name=rate]")) == (limit, shown)


def test_a_form_is_sent_after_signing_in_again(db, dashboard, browser):
    enqueue(db, "k")
    page = dashboard(dashboard_token=TOKEN)
    sign_in(browser, page)
    browser.open(f"{page.address}/queues")
    fill(browser, "kind", "k")
    browser.driver.delete_all_cookies()
    first_tab = browser.driver.current_window_handle

    press(browser, "Pause kind")
    browser.screenshot("form-signed-out")
    browser.one("#sign-in").click()
    browser.driver.switch_to.window(browser.driver.window_handles[-1])
    fill(browser, "token", f"{TOKEN}\n")
    browser.one("#remarks")
    browser.driver.close()
    browser.driver.switch_to.window(first_tab)
    press(browser, "Send again: pause kind")

    assert "Paused the kind k." in browser.text("main .notice")


def test_every_parked_event_can_be_reached(db, dashboard, browser):
    ids = park(db, *(NewEvent("t") for _ in range(101)))
    browser.open(f"{dashboard().address}/outbox")
    browser.one("a[rel=next]").click()
    browser.one(f"#event-{ids[-1]} input[name=id]").click()
    press(browser, "Replay")
    assert parked(db) == ids[:-1]


def test_a_search_that_ends_in_a_space_finds_what_it_would_without(db, dashboard):
    job_id, _ = dead(db, "k", '{"to": "ann"}')
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *")
    page = dashboard()
    for search in ("q=ann+", "error_text=before+", "kind=k+"):
        assert f'id="job-{job_id}"' in page.get(f"/jobs?{search}").text, search
    assert "0 3 * * *" in page.get("/schedules?prefix=nightly+").text
    assert page.json("/jobs?q=ann+")["jobs"] == page.json("/schedules?prefix=nightly+")["schedules"] == []


def test_a_dry_run_without_the_handlers_says_what_to_do(db, dashboard):
    dead(db, "k")
    page = dashboard(handlers="not_installed_here")
    [failure] = page.json("/failures")["failures"]
    page.order("/failures/order", order="rehearse", failure=failure["id"])
    trials = page.wait_json("/failures", lambda data: not data["trials"][failure["id"]]["running"], 30)["trials"]
    assert f"`supervisor jobs retry --failure {failure['id']} --rehearse 20` where" in trials[failure["id"]]["text"]
