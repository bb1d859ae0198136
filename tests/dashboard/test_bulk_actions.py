"""Commands for all that match: they reach what the list shows, on all its pages, and nothing else."""

from collections.abc import Callable
from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browser import Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.gates import look
from tests.support.jobs import dead, enqueue

pytestmark = pytest.mark.slow

Start = Callable[..., Dashboard]


def finish(page: Dashboard, data: dict[str, Any]) -> dict[str, Any]:
    """Go on with a command to its end, as a program does."""
    form = {"form_token": page.form_token()}
    while data["next"]:
        data = page.client.post(data["next"], data=form, headers={"accept": "application/json"}).json()
        if "error" in data:
            break
    return data


def ids(db: Database, status: str) -> list[int]:
    return [row[0] for row in db.rows("select id from supervisor.jobs where status = %s order by id", [status])]


@pytest.mark.pg("15", "18")
def test_each_filter_narrows_a_retry_and_later_jobs_are_left_alone(db: Database, dashboard: Start) -> None:
    changes = ["queue = 'q'", "kind = 'l'", "payload = '{}'", "last_error = 'x'", "status = 'cancelled'"]
    for change in (*changes, "finished_at = now() - interval '2 h'"):
        db.execute(f"update supervisor.dead_letter set {change} where id = %s", [dead(db, "k", '{"shop": 7}')[0]])
    wanted = [dead(db, "k", '{"shop": 7}')[0] for _ in range(2)]
    page = dashboard()
    words = 'queue=default&kind=k&q={"shop":7}&error_text=valueerror&range=1h'
    assert [job["id"] for job in page.json(f"/jobs?status=dead&{words}")["jobs"]] == wanted[::-1]
    asked = page.json(f"/jobs/all?order=retry&{words}")
    assert (asked["matching"], asked["at_least"], ids(db, "queued")) == (2, False, [])
    dead(db, "k", '{"shop": 7}')
    assert finish(page, asked)["done"] == 2
    assert ids(db, "queued") == wanted


def test_jobs_that_start_or_die_after_the_question_are_left_alone(db: Database, dashboard: Start) -> None:
    """Each cancelled run makes room for the next job, and a repeated request meets jobs that have died again."""
    enqueue(db, "k")
    dead(db, "k")
    page = dashboard()
    cancel, retry = page.json("/jobs/all?order=cancel&status=running"), page.json("/jobs/all?order=retry")
    db.execute("update supervisor.job set lease = 5, claims = 1, started_at = now() + interval '1 s'")
    db.execute("update supervisor.dead_letter set finished_at = now() + interval '1 s'")
    for data in (finish(page, cancel), finish(page, retry)):
        assert (data["next"], data["done"], data["asked"]) == (None, 0, 0)


def test_jobs_that_become_due_after_the_question_are_left_alone(db: Database, dashboard: Start) -> None:
    enqueue(db, "k")
    [later] = enqueue(db, "k", delay=3600)
    page = dashboard()
    question = page.get("/jobs/all?order=delete&status=due").text
    assert "This cannot be undone. Jobs that become due from now on are not affected" in question
    asked = page.json("/jobs/all?order=delete&status=due")
    db.execute("update supervisor.job set run_at = now() + interval '1.1 s' where id = %s", [later])
    db.wait_for("select count(*) from supervisor.job where run_at <= now()", 2)
    assert (asked["matching"], finish(page, asked)["done"], ids(db, "queued")) == (1, 1, [later])


def test_a_cancel_that_fails_half_way_says_how_far_it_is_and_goes_on(db: Database, dashboard: Start) -> None:
    running, first = enqueue(db, "k", count=2)
    others = enqueue(db, "k", queue="other", count=1000)
    [last] = enqueue(db, "k")
    db.execute("insert into supervisor.session (id, name, expires_at) values (5, 'w', now() + interval '1 d')")
    db.execute("update supervisor.job set lease = 5, started_at = now(), claims = 1 where id = %s", [running])
    db.execute(f"alter table supervisor.dead_letter add constraint broken check (id <> {last})")
    page = dashboard()
    half = finish(page, page.json("/jobs/all?order=cancel&kind=k&queue=default"))
    assert (half["done"], half["asked"], "broken" in half["reason"]) == (1, 0, True)
    shown = page.order(half["next"])
    assert (shown.status_code, "1 job cancelled" in shown.text, "data-go-on" in shown.text) == (503, True, False)
    db.execute("alter table supervisor.dead_letter drop constraint broken")
    whole = finish(page, half)
    assert (whole["done"], whole["asked"]) == (2, 1)
    assert (ids(db, "cancelled"), ids(db, "queued")) == ([first, last], others)


@pytest.mark.parametrize("order", ["cancel", "delete"])
def test_the_first_job_of_a_key_stays_until_those_behind_it_have_ended(
    order: str, db: Database, dashboard: Start
) -> None:
    [first] = enqueue(db, "k", ordering_key="o")
    behind = enqueue(db, "k", ordering_key="o", count=1001)
    look(db.connect())
    db.execute(f"alter table supervisor.dead_letter add constraint broken check (id <> {behind[-1]})")
    page = dashboard()
    half = finish(page, page.json(f"/jobs/all?order={order}&kind=k"))
    assert ("broken" in half["reason"], ids(db, "queued")[0]) == (True, first)
    db.execute("alter table supervisor.dead_letter drop constraint broken")
    assert (finish(page, half)["done"], ids(db, "queued")) == (1002, [])


def test_a_long_cancel_by_keyboard_goes_on_by_itself(db: Database, dashboard: Start, browser: Browser) -> None:
    [first] = enqueue(db, "k")
    enqueue(db, "k", queue="other", count=1000)
    [last] = enqueue(db, "k")
    # The first batch uses up the time of a request.
    db.execute(f"alter table supervisor.dead_letter add check (id <> {first} or pg_sleep(1)::text = '')")
    browser.open(f"{dashboard().address}/jobs?kind=k&queue=default")
    browser.one("body").send_keys("C")
    browser.wait_text("match", "#command .lead")
    browser.one("#help:not([hidden])")
    browser.one("body").send_keys("c")
    browser.driver.switch_to.active_element.send_keys(Keys.ENTER)
    assert browser.one(".notice.good", 30).text == "2 jobs cancelled. Selected: the jobs with queue default, kind k."
    assert ids(db, "cancelled") == [first, last]
    browser.quiet()


def test_queues_that_match_are_paused_and_resumed(db: Database, dashboard: Start) -> None:
    for queue in ("mail-eu", "Mail-us", "billing"):
        enqueue(db, "k", queue=queue)
    paused = "select name from supervisor.queue where paused_at is not null order by lower(name)"
    page = dashboard()
    assert len(page.json("/queues?q=mail")["queues"]) == 2
    assert page.json("/queues/all?order=pause&q=mail")["queues"] == ["Mail-us", "mail-eu"]
    assert "2 queues paused" in page.get(page.order("/queues/all?order=pause&q=mail").headers["location"]).text
    assert db.rows(paused) == [("mail-eu",), ("Mail-us",)]
    page.order("/queues/all", order="resume", q="-us")
    assert db.rows(paused) == [("mail-eu",)]


def test_odd_and_forbidden_commands_change_nothing(db: Database, dashboard: Start) -> None:
    queued = enqueue(db, "k")
    page, quiet = dashboard(), dashboard(dashboard_read_only=True)
    cancel, pause = page.json("/jobs/all?order=cancel")["next"], "/queues/all?order=pause"
    for odd in ({"knid": "x"}, {"status": "done"}, {"order": ""}, {"upto": ""}, {"at": "9" * 18}, {"round": "2"}):
        for address in (cancel, pause):
            assert page.order(address, **odd).status_code == 400, (address, odd)
    for address in (cancel, pause):
        assert page.client.post(address).status_code == quiet.order(address).status_code == 403
    assert "/all?" not in quiet.get("/jobs").text + quiet.get("/queues").text
    assert (ids(db, "queued"), db.rows("select from supervisor.queue")) == (queued, [])


def test_a_deletion_by_tag_names_its_signals_and_deletes_them(db: Database, dashboard: Start) -> None:
    db.execute("select supervisor.signal('go', p_tags => '{ann}'), supervisor.signal('other')")
    page = dashboard()
    assert "1 signal with these tags" in page.get("/jobs/all?order=delete&tag=ann").text
    finish(page, page.json("/jobs/all?order=delete&tag=ann"))
    assert db.rows("select name from supervisor.signal") == [("other",)]
