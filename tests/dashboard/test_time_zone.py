"""Times are shown in the browser's time zone on request."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tests.support.jobs import enqueue
from tests.support.logs import store_log

ZONE = "America/St_Johns"  # half an hour off, with summer time


@pytest.fixture
def abroad(browser):
    browser.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ZONE})
    yield browser
    browser.script("localStorage.clear()")
    browser.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})


def test_the_choice_outlasts_refreshes_and_pages_and_leaves_data_alone(db, dashboard, abroad):
    [job_id] = enqueue(db, "k", {"at": "2090-01-01 01:00:00 UTC"})
    db.execute("update supervisor.job set run_at = '2090-01-01 01:00Z'")
    store_log(db, job_id, ["hello"])
    page = dashboard()
    abroad.open(f"{page.address}/jobs/{job_id}")
    abroad.wait_text("2090-01-01 01:00:00 UTC", "#facts")

    abroad.one("#zone:not([hidden])").click()
    abroad.wait_text("2089-12-31 21:30:00 -03:30", "#facts")
    db.execute("update supervisor.job set run_at = '2090-07-01 01:00Z'")
    abroad.wait_text("2090-06-30 22:30:00 -02:30", "#facts", 30)
    assert "2090-01-01 01:00:00 UTC" in abroad.text("#payload")
    assert "UTC" not in abroad.text("#timeline")
    logged = datetime.fromisoformat(abroad.one("#log time").get_attribute("datetime"))
    assert abroad.text("#log time").startswith(f"{logged.astimezone(ZoneInfo(ZONE)):%H:%M:%S}.")

    abroad.open(f"{page.address}/charts?range=24h")
    abroad.wait_text(ZONE, "footer")
    for selector, form in (("text", "%H:%M"), ("title", "%b %d %H:%M")):
        read = "const one = document.querySelector(arguments[0]); return [one.dataset.at, one.textContent]"
        at, text = abroad.script(read, f".plot {selector}[data-at]")
        assert text.startswith(f"{datetime.fromtimestamp(int(at), ZoneInfo(ZONE)):{form}}")

    abroad.open(f"{page.address}/jobs")
    abroad.one("#list time[title='2090-06-30 22:30:00 -02:30']")
    abroad.press("z")
    abroad.one("#list time[title='2090-07-01 01:00:00 UTC']")
    assert [line for line in abroad.log() if "Uncaught" in line] == []
