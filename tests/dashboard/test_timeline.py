"""The pages of ten different jobs tell their stories in order, and say where the time went."""

import re

import pytest

from supervisor import correct_job, enqueue, send, signal
from tests.support.browser import PHONE, WIDE
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

TEXT = "return document.querySelector('.timeline').innerText"
UNDONE = "failure handler was enqueued.*undo done.*step charge was compensated.*step reserve was compensated"
#: For each job: its kind, its story, and activities that have taken some of its time.
STORIES = {
    "plain": ("plain", "attempt 1 of 20 started.*done after", {"queue", "run"}),
    "later": ("plain", "due", {"held"}),
    "flaky": ("flaky", "1 started.*1 failed.*2 started.*2 failed.*3 of 20 started.*done", {"failed", "retry", "run"}),
    "broken": ("broken", "1 started.*read: done.*1 failed.*2 failed.*ValueError.*dead: all", {"step", "retry"}),
    "needy": ("needy", "started.*was unavailable", {"provider"}),
    "order": (
        "order",
        "charge: done.*its child jobs are done.*plain done ran for.*wait is over"
        ".*signal arrived.*PX-1.*ship: done.*done after",
        {"step", "jobs", "sleep", "signal"},
    ),
    "talk": (
        "talk",
        "sent on the topic 'other': not received.*<b>.*message arrived.*hello.*answer: done.*waiting in",
        {"message"},
    ),
    "undone": ("saga", f"step reserve.*step charge.*no such address.*dead: .*{UNDONE}", {"step"}),
    "mended": ("saga", f"{UNDONE}.*address.*retried by.*reserve: done.*charge: done.*done after", {"ended", "step"}),
    "branches": ("branches", r"claimed by worker.*quote\S* \(0.4\): done", {"step"}),
}


@pytest.mark.timeout(300)  # it draws up to twenty pages
def test_ten_jobs_tell_their_stories(db, service, dashboard, browser):
    conn, page = db.connect(), dashboard()
    service(
        handlers="tests.dashboard.story_handlers", processes=1, keep_payload=True, retry_base_s=0.1, drain_timeout_s=0.1
    )
    ids = {name: enqueue(conn, kind, in_=3600 * (name == "later")).id for name, (kind, *_) in STORIES.items()}
    send(conn, ids["talk"], "other", "<b>")
    ready = "select count(*) from supervisor.jobs where waits_for = 'signal' or kind = 'undo' and status = 'done'"
    wait_until(lambda: db.value(ready) == 3, 60, "the order waits, and both sagas are undone")
    send(conn, ids["talk"], "question", "hello")
    signal(conn, "packed", "PX-1")
    correct_job(conn, ids["mended"], {"address": "Elm Street"}, retry=True)

    browser.size(*PHONE)
    for name, (_, story, activities) in STORIES.items():
        browser.open(f"{page.address}/jobs/{ids[name]}")
        told = re.compile(f"enqueued.*{story}", re.DOTALL)
        browser.wait(lambda told=told: told.search(browser.script(TEXT)), 30, f"the story of {name}")
        drawn = browser.script("return [...document.querySelectorAll('#spent rect')].map(one => one.classList[0])")
        assert {f"in-{one}" for one in activities} <= set(drawn), name
        if name == "undone":
            assert browser.text("#job .notice").startswith("dead: "), "the verdict, and not the latest event"
        browser.screenshot(f"story-{name}-phone")
        assert browser.script("return document.documentElement.scrollWidth") == PHONE[0], name
        if FULL:
            browser.size(*WIDE)
            browser.screenshot(f"story-{name}")
            browser.size(*PHONE)
    browser.quiet()
