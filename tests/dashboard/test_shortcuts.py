"""The keys of the dashboard, also while its rows move."""

from collections.abc import Callable

from selenium.webdriver.common.keys import Keys

from tests.support.browser import Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import dead, enqueue

Start = Callable[..., Dashboard]


def press(browser: Browser, *keys: str) -> None:
    browser.one("#help:not([hidden])")  # the page's script has run
    browser.press(*keys)


def test_a_job_is_found_and_retried_without_a_pointer(db: Database, dashboard: Start, browser: Browser) -> None:
    wanted, _, _ = (dead(db, "k", f'{{"to": "{name}"}}')[0] for name in ("jack", "jack", "ann"))
    browser.open(f"{dashboard().address}/schedules")
    press(browser, "?")
    browser.wait_text("next, previous row", "#keys")
    press(browser, Keys.ESCAPE, "gj")
    browser.wait_text('{"to": "ann"}', ".payload")
    press(browser, "/jack", Keys.ENTER)
    browser.one("input[name=q][value=jack]")
    press(browser, "2")
    browser.one("input[name=range][value='1h']")
    press(browser, ".")
    assert browser.text("#live") == "frozen"
    press(browser, ".jjx")
    assert browser.text("#live") == "held"
    press(browser, "r", Keys.ENTER)
    browser.wait_text("1 job requeued", ".notice.good")
    assert db.rows("select id from supervisor.job") == [(wanted,)]
    press(browser, f"#{wanted}", Keys.ENTER)
    browser.wait_text(f"Job {wanted}", "#job h1")
    browser.quiet()


def test_the_focus_stays_with_its_queue_when_rows_move(db: Database, dashboard: Start, browser: Browser) -> None:
    """Otherwise Enter would pause another queue than the one that the operator chose."""
    for queue in ("chosen", "later"):
        enqueue(db, "k", queue=queue)
    browser.open(f"{dashboard().address}/queues")
    press(browser, "jp")
    db.execute("update supervisor.job set run_at = now() - interval '1 h' where queue = 'later'")
    browser.wait_text("later", "#queues tbody th", 30)
    press(browser, Keys.ENTER)
    db.wait_for("select array_agg(name) from supervisor.queue where paused_at is not null", ["chosen"])
