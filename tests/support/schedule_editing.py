"""Adds many schedules, and edits one in the dashboard as an operator does."""


def add_many(db, first, last):
    """The schedules bill:00001 and so on, as a supervisor has planned them."""
    db.execute(
        "insert into supervisor.schedule (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes,"
        " payload, added_at, next_at)"
        " select 'bill:' || to_char(n, 'FM00000'), 'bill', '0 6 1 * *', 'UTC', 1, 'default', 0, 20, 3,"
        " jsonb_build_object('customer', n), now(), date_trunc('month', now(), 'UTC') + interval '1 month 6 hours'"
        " from generate_series(%s::int, %s::int) n",
        [first, last],
    )


def overrides(db):
    return db.rows("select name, set_cron, set_tz from supervisor.schedule where set_at is not null order by name")


def fill(browser, field, text):
    browser.one(f"input[name={field}]").clear()
    browser.one(f"input[name={field}]").send_keys(text)


def find_change_and_reset(browser, db, root, author):
    """What an operator does on the dashboard at *root*, which has the schedules of `add_many`."""
    browser.open(f"{root}/schedules")
    browser.one("a[rel=next]").click()
    browser.wait_text("bill:00201", "#schedules")
    fill(browser, "q", "L:0987\n")
    browser.wait_text("bill:09876", "#schedules")
    assert len(browser.all("#schedules tbody tr")) == 10
    browser.one("a[href*='name=bill%3A09876']").click()
    fill(browser, "cron", "30 25 * * *\n")
    browser.wait_text("bad hour", "#timing .notice.bad")
    fill(browser, "cron", "30 7 * * *")
    fill(browser, "tz", "Asia/Tokyo\n")
    browser.wait_text("07:30:00 +0900", "#preview")
    assert [run.text[11:] for run in browser.all("#preview li")] == ["07:30:00 +0900"] * 3
    browser.screenshot("schedule-preview")

    fill(browser, "cron", "45 7 * * *")
    browser.one("#save").click()
    browser.wait_text("07:45:00 +0900", "#preview")
    assert overrides(db) == [], "only what was previewed is saved"
    browser.one("#save").click()
    browser.wait_text("The schedule bill:09876 was given the new timing", ".notice.good")
    assert overrides(db) == [("bill:09876", "45 7 * * *", "Asia/Tokyo")]
    assert f"set by {author}" in browser.text("#schedules")
    browser.screenshot("schedules-found")

    browser.one("a[href*='name=bill%3A09876']").click()
    browser.one("#reset").click()
    browser.wait_text("06:00:00 +0000", "#preview")
    assert len(overrides(db)) == 1
    browser.one("#save").click()
    browser.wait_text("The schedule bill:09876 was reset", ".notice.good")
    assert overrides(db) == []
