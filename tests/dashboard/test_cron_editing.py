"""Among 10,000 schedules, one is found, changed and reset, and no page reads more because of their number."""

from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode

import pytest

from supervisor.dashboard.navigation import NAV
from supervisor.dashboard.pages.schedules import MAX_SHOWN
from supervisor.schedules import add_schedule, pause_schedule, set_schedule
from tests.support.browser import PHONE
from tests.support.cli import Cli
from tests.support.jobs import enqueue
from tests.support.schedule_editing import add_many, fill, find_change_and_reset, overrides
from tests.support.schedules import declare, entry

ODD_NAMES = (
    "100%", "a_b", "it's \"so\"", " two  words ", "eu/../west", "a&b=c#d+e?", "back\\slash", "Köln 東京 🙂",
    "<b>{{ 7*7 }}",
)  # fmt: skip
AS_JSON = {"accept": "application/json"}


def edit(page, name, **fields):
    form = {"form_token": page.form_token(), "order": "set", **fields}
    return page.client.post("/schedules/edit", params={"name": name}, data=form, headers=AS_JSON)


def names(data):
    return [schedule["name"] for schedule in data["schedules"]]


def test_one_of_many_schedules_is_found_changed_and_reset(db, dashboard, browser):
    add_many(db, 1, 10_000)
    find_change_and_reset(browser, db, dashboard().address, "the dashboard")
    browser.one("button[value=pause]").click()
    browser.wait_text("Paused the schedule bill:09870.", ".notice.good")
    assert len(browser.all("#schedules tbody tr")) == 10, "a command keeps the search"
    browser.quiet()


def test_the_pages_have_each_schedule_once(db, dashboard):
    add_many(db, 1, 1_500)
    page = dashboard()
    for prefix, numbers in {"": range(1, 1_501), "bill:00": range(1, 1_000), "bill:014": range(1_400, 1_500)}.items():
        pages, after = {}, ""
        while after is not None:
            pages[after] = page.json(f"/schedules?{urlencode({'prefix': prefix, 'after': after})}")
            after = pages[after]["next"]
        assert [name for data in pages.values() for name in names(data)] == [f"bill:{n:05}" for n in numbers]
        assert [data["previous"] for data in pages.values()] == [None, *pages][:-1]
    assert page.json("/schedules")["next"] == f"bill:{MAX_SHOWN:05}"
    assert "No schedule matches" in page.get("/schedules?prefix=ill").text
    assert page.get("/schedules?prefix=%00").status_code == 400


def test_a_search_finds_any_part_of_a_name_in_any_case(db, dashboard, tmp_path):
    add_many(db, 1, 2_000)
    add_schedule(db.connect(), "Été (a.b)", "bill", cron="0 6 1 * *")
    add_schedule(db.connect(), "İzmir Straße", "bill", cron="0 6 1 * *")
    page, cli = dashboard(), Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    searches = {"317": ["bill:00317", "bill:01317"], "éTÉ (A.": ["Été (a.b)"], "l.0": []}
    for text, found in {**searches, "izmir STRASSE": ["İzmir Straße"]}.items():
        assert names(page.json(f"/schedules?{urlencode({'q': text})}")) == found
        assert names(cli("schedules", "list", "--search", text, "--json").document) == found

    pages, after = {}, ""
    while after is not None:
        pages[after] = page.json(f"/schedules?{urlencode({'q': '7', 'after': after})}")
        after = pages[after]["next"]
    assert [name for data in pages.values() for name in names(data)] == [
        f"bill:{n:05}" for n in range(1, 2_001) if "7" in str(n)
    ]
    assert [data["previous"] for data in pages.values()] == [None, *pages][:-1]
    assert 'href="/schedules?q=7&amp;after=' in page.get("/schedules?q=7").text


def test_no_page_reads_more_rows_or_scans_more_often_with_more_schedules(db, dashboard, report):
    [job_id] = enqueue(db, "bill")
    lists = ("after=bill:01500", "prefix=bill:01", "prefix=bill:01&after=bill:01500", "prefix=bill:00007", "prefix=a")
    paths = [link.path for link in NAV if link.path != "/health"]
    paths += [f"/jobs/{job_id}", "/schedules/edit?name=bill:01500", *(f"/schedules?{query}" for query in lists)]
    counters = (
        "select seq_tup_read + idx_tup_fetch, seq_scan + idx_scan from pg_stat_user_tables"
        " where relid = 'supervisor.schedule'::regclass"
    )

    def cost():
        db.execute("select pg_stat_force_next_flush()")
        before = db.rows(counters)[0]
        with dashboard().client as client:
            assert {client.get(path).status_code for path in paths} == {200}
        # A session reports its counts at the latest when it ends.
        ours = "from pg_stat_activity where datname = current_database() and application_name like '%dashboard%'"
        db.rows(f"select pg_terminate_backend(pid, 10000) {ours}")
        return [now - then for now, then in zip(db.rows(counters)[0], before, strict=True)]

    add_many(db, 1, 2_000)
    few = cost()
    add_many(db, 2_001, 10_000)
    without_statistics = cost()
    db.execute("analyze supervisor.schedule")
    many = cost()
    report(f"rows read and scans of {len(paths)} pages: {few} with 2,000 schedules, {many} with 10,000")
    assert 0 < few[0] < 2_000
    for rows, scans in (without_statistics, many):
        assert rows <= few[0] + 20, "the planner may read the ends of an index"
        assert scans <= few[1] + 20


def test_health_finds_an_overdue_and_a_broken_schedule_among_many(db, dashboard):
    add_many(db, 1, 2_000)
    db.execute("update supervisor.schedule set next_at = now() - interval '1 day' where name = 'bill:01998'")
    db.execute("update supervisor.schedule set next_at = null, problem = 'tz: unknown' where name = 'bill:01999'")
    findings = str(dashboard().wait_json("/health", lambda data: data["doctor"], 30)["doctor"])
    assert "bill:01998 should have fired" in findings
    assert "bill:01999 is never due" in findings


@pytest.mark.parametrize("name", ODD_NAMES)
def test_an_odd_name_stays_text(db, dashboard, browser, name):
    conn = db.connect()
    for each_name in (*ODD_NAMES, "1000", "axb", "two  words"):
        add_schedule(conn, each_name, "bill", cron="0 6 1 * *")
    page = dashboard()
    browser.size(*PHONE)
    assert names(page.json(f"/schedules?{urlencode({'prefix': name})}")) == [name]
    browser.open(f"{page.address}/schedules?{urlencode({'q': name})}")
    assert browser.one("input[name=q]").get_attribute("value") == name
    browser.one("#schedules a.button").click()
    fill(browser, "cron", "every 90m\n")
    browser.one("#save").click()
    browser.wait_text("new timing", ".notice.good")
    assert [link.get_attribute("textContent") for link in browser.all("#schedules th a")] == [name]
    assert overrides(db) == [(name, "every 90m", None)]
    browser.quiet()


def test_only_the_timing_that_differs_is_overridden(db, dashboard):
    declare(db, entry("report", "k", cron="30 2 * * *", tz="Europe/Paris"))
    page, job = dashboard(), "select kind, payload, queue from supervisor.schedule"
    before = db.rows(job)

    assert "done" not in edit(page, "report", cron="30 2 * * *", tz="Europe/Paris").json()
    assert overrides(db) == []
    edit(page, "report", cron="30 2 * * *", tz="UTC", kind="other", payload='{"a": 1}', queue="other")
    assert (overrides(db), db.rows(job)) == ([("report", None, "UTC")], before)
    edit(page, "report", cron="CRON_TZ=Asia/Tokyo @daily")
    assert overrides(db) == [("report", "0 0 * * *", "Asia/Tokyo")]
    preview = edit(page, "report", cron="every 1h30m", ask=1).json()["preview"]
    first, second, third = map(datetime.fromisoformat, preview["schedule"]["next_runs"])
    assert (second - first, third - second) == (timedelta(minutes=90),) * 2
    assert "has no effect on an interval" in preview["warnings"][0]
    assert overrides(db) == [("report", "0 0 * * *", "Asia/Tokyo")]


def test_the_preview_refuses_what_saving_refuses_and_a_read_only_dashboard_refuses_both(db, dashboard):
    add_many(db, 1, 1)
    page, read_only = dashboard(), dashboard(dashboard_read_only=True)
    read_only.client.cookies = page.client.cookies
    for ask in ("", "1"):
        for fields, reason in (
            ({"cron": "*/90 * * * *"}, "use every"), ({"cron": "0 0 30 2 *"}, "never be due"),
            ({"cron": "every week"}, "is not a duration"), ({"cron": "every 0.5s"}, "whole seconds"),
            ({"cron": "every"}, "is not a duration"), ({"tz": "../Mars"}, "time zone"), ({"tz": "\0"}, "NUL"),
            ({"order": "pause"}, "one of set, unset"), ({"cron": "90m"}, "write every 90m"),
        ):  # fmt: skip
            response = edit(page, "bill:00001", ask=ask, **fields)
            assert (response.status_code, reason in response.json()["reason"]) == (400, True), response.text
        assert edit(page, "bill:0000", cron="@daily", ask=ask).status_code == 404
        for order in ("set", "unset"):
            response = edit(read_only, "bill:00001", order=order, cron="@daily", ask=ask)
            assert (response.status_code, "read-only" in response.text) == (403, True)
    assert overrides(db) == []
    assert "/schedules/edit" not in read_only.get("/schedules").text
    assert 'name="cron"' not in read_only.get("/schedules/edit?name=bill:00001").text


@pytest.mark.parametrize("order", ["set", "unset"])
def test_a_dropped_run_is_named_before_and_after_the_change(db, dashboard, order):
    conn, due = db.connect(), datetime(2020, 1, 1, 6, tzinfo=UTC)
    dropped = {"due": due, "unplanned": due, "paused": None, "later": None, "same timing": None}
    for name in dropped:
        add_schedule(conn, name, "bill", cron="0 6 * * *")
        set_schedule(conn, name, **({"missed": 5} if name == "same timing" else {"cron": "0 6 1 * *"}))
    pause_schedule(conn, "paused")
    db.execute("update supervisor.schedule set next_at = %s, plan_from = null", [due])
    db.execute("update supervisor.schedule set next_at = now() + interval '1 day' where name = 'later'")
    db.execute("update supervisor.schedule set next_at = null, plan_from = '2019-12-15' where name = 'unplanned'")
    page = dashboard()

    for name, tick in dropped.items():
        form = {"order": order, "cron": "0 6 * * *" if name == "same timing" else "0 7 * * *"}
        assert edit(page, name, ask=1, **form).json()["preview"]["drops_run_at"] == (tick and tick.isoformat()), name
        address = f"/schedules/edit?{urlencode({'name': name})}"
        preview = page.order(address, ask=1, **form).text
        assert ("This drops the run that was due at 2020-01-01 06:00" in preview) == bool(tick)
        assert ("were dropped" in page.get(page.order(address, **form).headers["location"]).text) == bool(tick)
    assert db.value("select next_at from supervisor.schedule where name = 'same timing'") == due
