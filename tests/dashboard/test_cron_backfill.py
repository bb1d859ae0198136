"""The dashboard enqueues the times of a backfill's preview. django/test_every_action.py tests the rules of forms."""

from urllib.parse import urlencode

import pytest

from supervisor.schedules import add_schedule, backfill_schedule
from tests.support.backfills import ticks
from tests.support.dashboard import Dashboard
from tests.support.dashboard_forms import Operator, form, words

PAGE = "/schedules/backfill?name=nightly"


@pytest.fixture
def operator(db):
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *", tz="Europe/Paris", unique_key="u")
    headers = {"content-type": "application/x-www-form-urlencoded"}
    with Dashboard(db) as dashboard:
        yield Operator(
            lambda verb, url, items: dashboard.client.request(verb, url, content=urlencode(items), headers=headers)
        )


def preview(operator, **typed):
    return operator.follow(operator.send(form(operator.open(PAGE), "Preview").filled(**typed)))


def test_the_button_enqueues_only_the_times_that_its_preview_has_listed(db, operator):
    assert f'href="{PAGE}"' in operator.open("/schedules")
    backfill_schedule(db.connect(), "nightly", "2026-02-02")
    page = preview(operator, first="2026-02-01", last="2026-02-03")
    assert "2026-02-01 03:00:00+01:00 to be enqueued; older than the history" in words(page)
    assert "2026-02-02 03:00:00+01:00 left out: its job is queued" in words(page)
    assert "the runs go one after another" in words(page)
    db.execute("select supervisor.cancel_job('{1}'); delete from supervisor.dead_letter")

    assert "Enqueued 2 runs of nightly" in words(operator.press(page, "Enqueue 2 runs"))
    assert ticks(db) == ["2026-02-01T02:00:00Z", "2026-02-03T02:00:00Z"]


def test_an_edit_after_the_preview_gets_another_preview(db, operator):
    edited = form(preview(operator, first="2026-02"), "Enqueue 28 runs").filled(first="2020-01", last="2022-09-26")
    page = operator.follow(operator.send(edited))
    assert ticks(db) == []
    assert "Enqueued 1,000 runs" in words(operator.press(page, "Enqueue 1,000 runs"))


def test_in_a_browser_enter_only_previews(db, dashboard, browser):
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *", unique_key="u")
    browser.open(f"{dashboard().address}/schedules")
    browser.one("a[href*='/schedules/backfill']").click()
    browser.one("input[name=first]").send_keys("2026-02\n")
    browser.wait_text("2026-02-28 03:00:00", "#runs")
    browser.screenshot("schedule-backfill")
    assert ticks(db) == []
    browser.one("#enqueue").click()
    browser.wait_text("Enqueued 28 runs of nightly", ".notice.good")
    browser.quiet()
