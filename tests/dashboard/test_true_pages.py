"""Pages and commands say what is true, in the words of the manual and of the forms."""

import asyncio
import html
import json
import re
from urllib.parse import urlencode

import pytest

from supervisor import SyncJob, cancel_jobs, enqueue, workflow
from supervisor.core.control.signals import send_message
from supervisor.core.model.handler import _registry
from supervisor.core.settings import Settings
from supervisor.dashboard.database_view import DatabaseView
from supervisor.dashboard.pages import database_health
from supervisor.queues import set_queue
from supervisor.schedules import add_schedule
from supervisor.testing import drain
from tests.support.cli import cli  # noqa: F401
from tests.support.dashboard_forms import Operator, form, forms, words
from tests.support.failed_jobs import fail
from tests.support.jobs import dead, job
from tests.support.run_stats import fill_month

# ruff: noqa: F811 - the fixture


def operator(page, name=None):
    headers = {"content-type": "application/x-www-form-urlencoded"} | ({"x-user": name} if name else {})
    return Operator(
        lambda method, url, items: page.client.request(method, url, content=urlencode(items), headers=headers)
    )


def release(reservation: str) -> None: ...


@pytest.fixture
def orders(db):
    """Two orders that wait for one approval."""
    before, conn = dict(_registry), db.connect()

    @workflow("order", compensate={"reserve": release})
    def order(job: SyncJob) -> None:
        job.step("reserve", str)
        job.step("mail", str)
        job.wait_for("approval", timeout=7 * 86400)

    ids = [order.enqueue(conn).id for _ in range(2)]
    drain(conn)
    yield ids
    _registry.clear()
    _registry.update(before)


def test_health_keeps_its_findings_while_the_next_checks_run(db, monkeypatch):
    may_end, examine = asyncio.Semaphore(0), database_health.examine

    async def held_examine(*arguments, **options):
        await may_end.acquire()
        return await examine(*arguments, **options)

    monkeypatch.setattr(database_health, "examine", held_examine)
    monkeypatch.setattr(database_health, "_DOCTOR_TTL_S", 0)

    async def watch():
        view = DatabaseView(Settings.load(database_url=db.conninfo), db.conninfo, has_trials=False)
        health = database_health.HealthPage(view.answers, view.settings)
        assert (await health.page()).data["doctor"] is None
        may_end.release()
        async with asyncio.timeout(30):
            while (first := await health.page()).data["doctor"] is None:
                continue  # the page waits for the checks for a moment
        later = await health.page()
        may_end.release()
        await view.close()
        return first, later

    first, later = asyncio.run(watch())
    assert (later.data["doctor"], later.extra_context["is_checking"]) == (first.data["doctor"], True)


def test_a_dry_run_without_a_handler_for_the_kind_asks_for_the_code(db, dashboard, cli):
    dead(db, "shop.invoice")
    page = dashboard(roles="operator worker")
    [failure] = page.json("/failures")["failures"]
    page.order("/failures/order", order="rehearse", failure=failure["id"])
    trials = page.wait_json("/failures", lambda data: not data["trials"][failure["id"]]["running"], 30)["trials"]
    ran = cli(
        "jobs", "retry", "--failure", failure["id"], "--rehearse", "20", SUPERVISOR_HANDLERS="tests.support.handlers"
    )

    assert (ran.code, ran.err) == (1, "")
    for text in (trials[failure["id"]]["text"], " ".join(ran.out.split())):
        assert "dry run needs your application's code" in text
        assert "no handler was imported for the kind: shop.invoice" in text
        assert "would fail again" not in text


def test_the_chart_of_failures_says_what_it_counts_and_keeps_the_kind(db, dashboard):
    fill_month(db, [("mail", "welcome")])
    fail(db, "ValueError: no address", dead=True, kind="welcome")
    fail(db, "KeyError: 'plan'", dead=True, kind="welcome.back")
    ann = operator(dashboard())
    chart = ann.open("/charts?kind=welcome")
    assert re.search(r"\d runs ended dead · jobs that are still dead · failures", words(chart))

    failures = words(ann.open(html.unescape(re.search(r'href="([^"]*)">failures', chart)[1])))
    assert ("no address" in failures, "plan" in failures) == (True, False)


def test_the_history_names_who_sent_a_signal_or_a_message(db, dashboard, cli, orders):
    ann = operator(dashboard(dashboard_user_header="X-User"), "ann")
    assert cli("jobs", "send", str(orders[0]), "note").code == 0
    question = ann.press(ann.open(f"/jobs/{orders[0]}"), "Send the signal")
    ann.press(question, "Send the signal")
    drain(db.connect())

    pages = [words(ann.open(f"/jobs/{job_id}")) for job_id in orders]
    assert db.statuses() == {"done": 2}
    assert all(re.search(r"an operator \(ann, as \S+\) sent the signal 'approval'", page) for page in pages)
    assert re.search(r"an operator \(\S+\) sent a message on the topic 'note'", pages[0])


def test_the_command_records_only_the_signal_that_counts_and_keeps_the_last_events_last(db, cli, orders):
    earlier = '[{"event": "failed"}, {"event": "crashed"}]'
    db.execute("update supervisor.job set errors = %s where id = %s", [earlier, orders[0]])
    assert [cli("signal", "approval").code for _ in range(2)] == [0, 1]
    events = [[entry["event"] for entry in job(db, job_id)["errors"]] for job_id in orders]
    assert events == [["sent", "failed", "crashed"], ["sent"]]


def test_many_messages_do_not_push_other_events_out_of_the_history(db, orders):
    earlier = ["retried", "failed", "crashed"]
    entries = json.dumps([{"event": event} for event in earlier])
    db.execute("update supervisor.job set errors = %s where id = %s", [entries, orders[0]])
    conn = db.connect()
    for number in range(12):
        send_message(conn, db.schema, orders[0], f"note {number}")
    events = [entry.get("topic", entry["event"]) for entry in job(db, orders[0])["errors"]]
    assert events == ["retried", "note 9", "note 10", "note 11", "failed", "crashed"]


def test_a_cancelled_and_compensated_workflow_shows_what_happened(db, dashboard, cli, orders):
    conn, ann = db.connect(), operator(dashboard())
    db.execute("update supervisor.job set created_at = created_at - interval '1 day'")
    db.execute(
        "update supervisor.step set began_at = began_at - interval '1 day', ended_at = ended_at - interval '1 day'"
    )
    cancel_jobs(conn, orders[0])
    drain(conn)

    page = ann.open(f"/jobs/{orders[0]}")
    steps = re.findall(r'<td class="state"><span[^>]*>([^<]*)', page)
    assert steps == ["compensated", "done", "done", "cancelled"]
    assert re.search(r"\b(1 d|24 h|23 h)[^,<]* waiting for a signal", page)
    assert "<dt>due</dt>" not in page
    shown, story = (" ".join(cli("jobs", name, str(orders[0])).out.split()) for name in ("show", "story"))
    for text in (words(page), shown, story):
        assert f"the cancellation of job {orders[0]}" in text
        assert not re.search(r"superseded|by the handler|\bin [67] d", text)


def test_a_postponed_workflow_says_that_its_signal_does_not_resume_it(db, dashboard, orders):
    ann, path = operator(dashboard()), f"/jobs/{orders[0]}"
    question = ann.press(ann.open(path), "Set", **{"in": "30", "unit": "d"})
    assert "does not resume before that time, even if its signal" in words(question)
    page = ann.press(question, "Reschedule job")
    assert "The job was postponed, and does not resume before" in words(page)
    assert "unless its wait ends earlier" not in page

    question = ann.press(page, "Send the signal")
    assert "Even with this signal, it does not resume before" in words(question)
    ann.press(question, "Send the signal")
    drain(db.connect())
    page = ann.open(path)
    assert "to which the job was postponed. Its own wait is over" in words(page)

    ann.press(page, "Run now")
    drain(db.connect())
    assert db.statuses() == {"done": 2}


def test_a_limit_per_worker_is_a_limit(db, dashboard, cli):
    set_queue(db.connect(), "mail", max_per_worker=2)
    page = dashboard().get("/queues").text
    assert re.findall(r'<details id="limit-\w+"><summary>([^<]*)', page) == ["2 per worker"]
    assert "2 per worker" in cli("status", COLUMNS="200").out


def test_a_refusal_has_the_words_of_its_form(db, dashboard):
    set_queue(db.connect(), "mail", max_running=2)
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *")
    ann = operator(dashboard())
    queues = ann.open("/queues")
    for typed, reason in (({"rate": "0/s"}, "Start at most: "), ({"max_running": "0"}, "Run at most: ")):
        refused = words(ann.press(queues, "Set", **typed))
        assert reason in refused
        assert "Send again: set the limits of mail" in refused
    assert "Time zone: " in words(ann.press(ann.open("/schedules/edit?name=nightly"), "Preview", tz="Mars"))


def test_a_refused_delay_for_all_matches_stays_in_its_one_form(db, dashboard):
    job_id = enqueue(db.connect(), "k").id
    ann = operator(dashboard())
    refused = ann.press(ann.open("/jobs/all?order=reschedule"), "Reschedule", **{"in": "soon", "unit": "h"})
    assert "The delay must be a number" in words(refused)
    assert [one["in"] for one in forms(refused) if "in" in one.visible] == ["soon"]
    assert "<option selected>h</option>" in refused

    assert "1 job rescheduled" in words(ann.follow(ann.send(form(refused, "Reschedule").filled(**{"in": "2"}))))
    assert db.value("select run_at > now() from supervisor.job where id = %s", [job_id])


def test_a_search_of_payloads_says_that_done_jobs_may_have_none(dashboard, cli):
    page, hint = dashboard(), "Done jobs keep their payload only"
    for search in ({"arguments": '{"a": 1}'}, {"q": "ann"}):
        assert hint in page.get("/jobs", params=search).text
        assert hint not in page.get("/jobs", params={**search, "status": "dead"}).text
    assert hint in cli("jobs", "list", "--arguments", '{"a": 1}').out
