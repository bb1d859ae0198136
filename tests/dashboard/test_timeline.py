"""The pages of ten different jobs tell their stories in order, and say where the time went."""

import re

import pytest

from supervisor import correct_job, enqueue, send, signal
from tests.support.browser import PHONE, WIDE
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TEXT = "return [...document.querySelectorAll('#steps tbody, .timeline')].map(one => one.innerText).join()"
UNDONE = r"reserve\s+compensated.*compensation\s+done.*charge\s+compensated.*compensation\s+done"
HANDLED = "failure handler was enqueued.*undo done"
#: For each job: its kind, its steps and its story, and activities that have taken some of its time.
STORIES = {
    "plain": ("plain", "attempt 1 of 20 started.*done after", {"queue", "run"}),
    "later": ("plain", "due", {"held"}),
    "flaky": ("flaky", "1 started.*1 failed.*2 started.*2 failed.*3 of 20 started.*done", {"failed", "retry", "run"}),
    "broken": ("broken", r"read\s+done.*1 started.*1 failed.*2 failed.*ValueError.*dead: all", {"step", "retry"}),
    "needy": ("needy", "started.*was unavailable", {"provider"}),
    "order": (
        "order",
        r"charge\s+done.*pack\s+done.*plain done ran for.*cool off\s+done.*packed\s+done.*PX-1.*ship\s+done"
        ".*enqueued.*done after",
        {"step", "jobs", "sleep", "signal"},
    ),
    "talk": (
        "talk",
        r"question\s+done.*hello.*answer\s+done.*waits.*sent on the topic 'other': not received.*<b>",
        {"message"},
    ),
    "undone": ("saga", f"{UNDONE}.*no such address.*dead: .*{HANDLED}", {"step"}),
    "mended": (
        "saga",
        rf"{UNDONE}.*reserve\s+done.*charge\s+done.*{HANDLED}.*address.*retried by.*done after",
        {"ended", "step"},
    ),
    "branches": ("branches", r"quote\S* \(0.4\)\s+\(parallel\)\s+done.*claimed by worker", {"step"}),
}


@pytest.mark.timeout(300)  # it draws up to twenty pages
def test_ten_jobs_show_their_event_histories(db, service, dashboard, browser):
    conn, page = db.connect(), dashboard()
    service(
        handlers="tests.dashboard.story_handlers", processes=1, keep_payload=True, retry_base_s=0.1, drain_timeout_s=0.1
    )
    # Next to other jobs, its second attempt might be released unstarted, and the wait before that is not recorded.
    ids = {"broken": enqueue(conn, "broken").id}
    db.wait_for("select count(*) from supervisor.dead_letter", 1, 60)
    for name, (kind, *_) in STORIES.items():
        if name not in ids:
            ids[name] = enqueue(conn, kind, in_=3600 * (name == "later")).id
    send(conn, ids["talk"], "other", "<b>")
    ready = "select count(*) from supervisor.jobs where waits_for = 'signal' or kind = 'undo' and status = 'done'"
    wait_until(lambda: db.value(ready) == 3, 60, "the order waits, and both sagas are undone")
    send(conn, ids["talk"], "question", "hello")
    signal(conn, "packed", "PX-1")
    correct_job(conn, ids["mended"], {"address": "Elm Street"}, retry=True)

    browser.size(*PHONE)
    for name, (_, story, activities) in STORIES.items():
        browser.open(f"{page.address}/jobs/{ids[name]}")
        told = re.compile(f"(?=.*enqueued).*{story}", re.DOTALL)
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


def test_a_saga_with_branches_is_one_picture(db, service, dashboard, browser):
    conn, page = db.connect(), dashboard()
    service(handlers="tests.dashboard.story_handlers", processes=1, keep_payload=True)
    trip, guarded = enqueue(conn, "trip", headers={"tenant": "acme"}).id, enqueue(conn, "guarded").id
    db.wait_for("select count(*) from supervisor.jobs where waits_for = 'signal'", 2, 30)
    db.execute("update supervisor.job set created_at = created_at - interval '2 days' where id = %s", [trip])
    db.execute(
        "update supervisor.step set began_at = began_at - interval '2 days', ended_at = ended_at - interval '2 days' "
        "where job_id = %s",
        [trip],
    )
    signal(conn, "approval", {"ok": False})
    db.wait_for("select count(*) from supervisor.jobs where finished_at is not null", 3, 30)

    browser.open(f"{page.address}/jobs/{trip}")
    rows = browser.script(
        "return [...document.querySelectorAll('#steps tbody tr')].map(row => [row.className, "
        "row.querySelector('.status').innerText, row.querySelector('rect').getBoundingClientRect()])"
    )
    assert [(kind, state) for kind, state, _ in rows] == [
        ("step", "done"),
        ("compensation bad", "failed"),
        *[("step parallel", "compensated"), ("compensation parallel", "done")] * 2,
        ("step", "done"),
    ]
    charge, _, flight, _, hotel, _, approval = (bar for *_, bar in rows)
    assert charge["left"] < flight["left"] < hotel["right"]
    assert hotel["left"] < flight["right"] < approval["right"]
    assert "Long waits are shortened" in browser.text("#steps")
    assert browser.text("#failing").startswith("The compensation job has stopped. Step charge has not been compensated")
    assert "flight" not in browser.text("#timeline")
    shown = browser.text("main")
    assert "acme" in shown
    assert not re.search("supervisor-|failure handler|undone", shown)
    for size, name in ((WIDE, "saga"), (PHONE, "saga-phone")):
        browser.size(*size)
        browser.screenshot(name)
        assert browser.script("return document.documentElement.scrollWidth") <= size[0]

    browser.open(f"{page.address}/jobs/{guarded}")
    assert "step 'charge'" in browser.text("#job .notice.bad")
    note = "before it reached the recorded step 'charge'"  # as release 0.10 has stored it for a job that it let succeed
    db.execute("update supervisor.step set last_error = %s where job_id = %s", [f"skipped: {note}", guarded])
    browser.open(f"{page.address}/jobs/{guarded}")
    assert note in browser.text("#skipped")
    browser.quiet()


def test_only_a_timeout_that_the_workflow_did_not_catch_is_a_failure(db, service, dashboard):
    conn, page = db.connect(), dashboard()
    service(handlers="tests.dashboard.story_handlers", processes=1)
    failures = {"": [], "another error": []} | {name: ["failed"] for name in ("signal", "message", "block", "step")}
    ids = {name: enqueue(conn, "reminder", {"uncaught": name}, max_attempts=1).id for name in failures}
    db.wait_for("select count(*) from supervisor.jobs where finished_at is not null", len(ids), 60)

    for name, job_id in ids.items():
        text = page.get(f"/jobs/{job_id}").text
        assert re.findall(r'class="status \w+">(timed out|failed)<', text) == ["timed out"] * 4 + failures[name], name
        assert not re.search(r" selected>[^<]*timed out", text), "a retry would begin at a caught timeout"
        assert text.index('id="payload"') < text.index('id="steps"') < text.index('id="timeline"')
        assert page.json(f"/jobs/{job_id}")["steps"][0]["state"] == "failed"
