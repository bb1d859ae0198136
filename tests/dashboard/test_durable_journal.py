"""What people see of a job's journal, in the shell and on its page."""

from tests.support.cli import Cli
from tests.support.failed_jobs import ORIGIN, dead_with
from tests.support.queue import Holder
from tests.support.waits import ends, waiting

SHOWN = (
    {"name": "bookkeeping", "kind": "branch", "state": "done"},
    {"name": "loser", "kind": "signal", "signal": "loser", "state": "woken", "seen": 0},
    {"name": "caught", "state": "failed", "value": {"type": "stored-form"}, "last_error": "KeyError: 7", "seen": 31},
    {"name": "children", "kind": "jobs", "state": "failed", "value": "stored-form", "last_error": "JobsFailed: one"},
)


def test_steps_are_described_without_internal_entries(db, tmp_path, dashboard):
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, COLUMNS="200")
    dead = dead_with(db, *SHOWN, {"name": "huge", "state": "begun", "again": "answer"})
    done = dead_with(db, *SHOWN)
    db.execute("delete from supervisor.dead_letter where id = %s", [done])
    db.execute(
        "insert into supervisor.history (id, queue, kind, priority, run_at, attempts, max_attempts, crashes,"
        " max_crashes, claims, created_at, started_at, finished_at, payload)"
        " values (%s, 'default', 'mail', 0, now(), 1, 3, 0, 3, 1, now(), now(), now(), '{}')",
        [done],
    )
    db.execute("select supervisor.steps_ended(array[%s::bigint])", [done])
    page = dashboard()
    for job_id in (dead, done):
        texts = [cli("jobs", *words, str(job_id)).out for words in (["show"], ["story"], ["show", "--json"])]
        for text in (*texts, page.get(f"/jobs/{job_id}").text):
            assert [word for word in ("cancelled", "KeyError: 7", "JobsFailed: one") if word not in text] == []
            assert [word for word in ("bookkeeping", "stored-form", ORIGIN, "waits for") if word in text] == []
    shown, html = cli("jobs", "show", str(dead)).out, page.get(f"/jobs/{dead}").text
    for text in (shown, html, cli("jobs", "story", str(dead)).out):
        assert "ran, but its result could not be stored" in text
    assert f"supervisor jobs answer {dead} huge --value JSON" in shown
    assert '<input type="hidden" name="step" value="huge">' in html


def test_a_pause_shows_its_end_time(db, tmp_path):
    job_id = dead_with(db, {"name": "pay", "state": "begun", "until": "2999-01-01 00:00+00", "last_error": "OSError"})
    db.execute("select supervisor.retry_job(array[%s::bigint])", [job_id])
    shown = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, COLUMNS="200")("jobs", "show", str(job_id)).out
    assert "its next attempt, until 2999-01-01 00:00:00 UTC, after OSError" in shown


def test_the_page_of_a_waiting_job_explains_rescheduling(db, dashboard, browser):
    holder = Holder(db)
    asleep, signalled = waiting(db, holder, "sleep", 86400), waiting(db, holder)
    page = dashboard()
    browser.open(f"{page.address}/jobs/{signalled}")
    assert "Run now" not in browser.text("#orders")
    assert "still waiting" in page.get(page.order(order="reschedule", id=signalled).headers["location"]).text
    browser.open(f"{page.address}/jobs/{asleep}")
    [found] = [one for one in browser.all("#orders button") if one.text == "Wake up now"]
    found.click()
    browser.wait_text("rescheduled", ".notice.good")
    assert ends(db, asleep) == [("done", None)]
