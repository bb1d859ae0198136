"""Finding a job in the list: suggestions, counts under a filter, readable rows, and commands that apply."""

import html
import re

import pytest

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import filter_choices, paging
from supervisor.core.control.selection import select, status_choices
from supervisor.core.db.queries.depths import MAX_COUNTED, PLANS
from tests.support.browser import PHONE, WIDE
from tests.support.gates import look
from tests.support.jobs import dead, enqueue
from tests.support.many import OWN_SCANS, expected, fill
from tests.support.queue import Holder
from tests.support.run_stats import fill_month
from tests.support.waiting import wait_until


def counts(page, query):
    return dict(re.findall(r">(\w+) <b[^>]*>([^<]+)</b></a>", page.get(f"/jobs?{query}").raise_for_status().text))


def test_kinds_and_queues_are_suggested_from_beyond_the_page(db, dashboard):
    dead(db, "died")
    enqueue(db, '"<waits>', queue="mail")
    fill_month(db, [("reports", "ran"), ("other", "other")])
    db.execute("insert into supervisor.handler_version values ('d', '{\"declared\": {}}', now(), now())")
    db.execute("select supervisor.discover()")
    text = dashboard(dashboard_read_only=True).get("/jobs?status=cancelled").text

    for name, values in (("kind", ['"<waits>', "declared", "died", "ran"]), ("queue", ["default", "mail", "reports"])):
        assert f'list="known-{name}"' in text
        [options] = re.findall(f'<datalist id="known-{name}">(.*?)</datalist>', text)
        assert [*map(html.unescape, re.findall('value="([^"]*)"', options))] == values


def test_counts_under_a_filter_are_those_of_the_lists_that_they_lead_to(db, dashboard):
    fill(db, 400)
    page = dashboard()
    for query in ("kind=mail.send&queue=q01", "kind=rare", "q=needle", "q=ab", "queue=q07&range=1h"):
        listed = {word: str(len(page.json(f"/jobs?{query}&status={word}")["jobs"])) for word in status_choices()}
        assert set(listed.values()) != {"0"}
        wait_until(lambda q=query, listed=listed: counts(page, f"{q}&status=waiting") == listed, 30, query)
    wait_until(lambda: counts(page, "queue=q02&status=dead")["done"] == "20", 30, "the done jobs of a queue")


def test_a_truncated_count_is_marked(db, dashboard):
    db.execute("insert into supervisor.job (kind) select 'k' from generate_series(0, %s)", [MAX_COUNTED])
    page = dashboard()
    wait_until(lambda: counts(page, "kind=k")["queued"].endswith("+"), 30, "the count is marked")
    assert "are incomplete" in page.get("/jobs?kind=k").text


def test_counts_are_exact_or_marked_and_scan_no_table(db):
    fill(db, 6_000)
    conn = db.connect()
    statuses = [word for word in status_choices() if word != "waiting"]
    true = {word: len(expected(db, select({"payload_contains": "a", "status": word}))) for word in statuses}
    with conn.transaction():
        conn.execute(PLANS)
        before = conn.execute(OWN_SCANS).fetchall()
        for most, budget_s, marked in (
            (true["done"], 600, set()),
            (true["done"] - 1, 600, {"done"}),
            (true["done"], 0, {"queued", "due", "scheduled", "done"}),
        ):
            wanted = select({"payload_contains": "a"})
            counting = paging.count_statuses(db.schema, wanted, statuses, max_count=most, budget_s=budget_s)
            found, _ = PsycopgAdapter(conn).run(counting)
            assert {word for word in statuses if found[word].more} == marked
            for word, one in found.items():
                assert 0 < one.total < true[word] if one.more else one.total == true[word], word
        assert "mail.send" in PsycopgAdapter(conn).run(filter_choices.choices(db.schema))["kind"]
        assert conn.execute(OWN_SCANS).fetchall() == before


def test_a_list_of_several_pages_offers_no_command_for_a_status_without_jobs(db, dashboard):
    enqueue(db, "later", count=60, delay=3600)
    page = dashboard()

    def offered():
        return re.findall(r'/jobs/all\?order=(\w+)[^"]*"(?! hidden)', page.get("/jobs?kind=later").text)

    wait_until(lambda: offered() == ["cancel", "reschedule", "delete"], 30)


def test_a_list_of_several_pages_offers_release_only_if_one_of_its_jobs_holds_a_key(db, dashboard):
    worker = Holder(db)
    enqueue(db, "ordered", ordering_key="o", on_dead="hold", max_attempts=1)
    enqueue(db, "plain", max_attempts=1)
    look(worker.conn)
    worker.settle(worker.claim(2).jobs, "failed", error="ValueError")
    page = dashboard()

    def offered(kind):
        return re.findall(r'/jobs/all\?order=(retry|release)[^"]*"(?! hidden)', page.get(f"/jobs?kind={kind}").text)

    for kind in ("ordered", "plain"):
        enqueue(db, kind, count=60, delay=3600)
    wait_until(lambda: offered("plain") == ["retry"], 30)
    assert offered("ordered") == ["retry", "release"]


def test_commands_appear_for_the_jobs_that_they_apply_to_even_without_scripts(db, dashboard, browser):
    (died, _), worker = dead(db, "k"), Holder(db)
    [holds] = enqueue(db, "k", ordering_key="o", on_dead="hold", max_attempts=1)
    look(worker.conn)
    worker.settle(worker.claim().jobs, "failed", error="ValueError")
    [running] = enqueue(db, "k")
    worker.claim()
    [later] = enqueue(db, "later", delay=3600)
    page = dashboard()
    browser.open(page.address)
    browser.without_scripts()
    browser.open(f"{page.address}/jobs")

    def offered():
        return [text for one in browser.all("[data-order], #all-matching a") if (text := one.text)]

    assert offered() == []
    for job_id, commands in (
        (died, ["Retry", "Delete…"]),
        (holds, ["Retry", "Release…", "Delete…"]),
        (running, ["Cancel"]),
        (later, ["Cancel", "Run now", "Delete…"]),
    ):
        browser.one(f"#job-{job_id} input").click()
        assert offered() == commands
        browser.one(".selected [type=reset]").click()
    browser.open(f"{page.address}/jobs?kind=later")
    browser.one("#all-matching summary").click()
    assert offered() == ["Cancel…", "Reschedule…", "Delete…"]
    browser.one(".chips a").click()
    browser.one(f"#job-{died}")


@pytest.mark.parametrize(("size", "tallest"), [(WIDE, 90), (PHONE, 190)])
def test_a_compact_row_has_room_for_its_payload_and_error(db, dashboard, browser, size, tallest):
    dead(db, "w" * 128, '{"long": "%s"}' % ("w" * 5000))
    job_id, _ = dead(db, "invoice.send", '{"invoice_id": 48213, "to": "ann@example.com", "language": "nb"}')
    error = "SMTPRecipientsRefused: 550 the mailbox ann@example.com does not exist on this server"
    db.execute("update supervisor.dead_letter set last_error = %s", [error])
    browser.size(*size)
    browser.open(f"{dashboard().address}/jobs")

    assert browser.one(f"#job-{job_id}").size["height"] < tallest
    assert browser.text(f"#job-{job_id} .error") == error
    for name in ("payload", "error"):
        part = browser.one(f"#job-{job_id} .{name}")
        assert part.get_property("scrollHeight") == part.get_property("clientHeight"), f"the {name} is cut off"
    assert browser.script("return document.documentElement.scrollWidth") <= size[0]
    assert [line for line in browser.log() if "Uncaught" in line] == []
