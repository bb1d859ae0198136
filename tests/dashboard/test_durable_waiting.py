"""A durable job reads as one story. Jobs that wait are called waiting, and each count of them leads to them."""

import html
import re

import httpx
import pytest

from supervisor import cancel_jobs
from supervisor.core.db.queries import status as status_sql
from supervisor.core.features.needs.api import close_need
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob
from supervisor.workflows.queries.steps import StepNote, StoredStep, Wait
from tests.support.browser import CANARY, PHONE
from tests.support.cli import Cli
from tests.support.encryption_keys import KEY, OTHER
from tests.support.gates import gated, look
from tests.support.jobs import enqueue, job
from tests.support.queue import Holder, store_steps_sync
from tests.support.waiting import wait_until
from tests.support.waits import awaiting, waiting

HANDLERS = "tests.dashboard.waiting_handlers"
ODD = f"a%41 +\"'><script>window.{CANARY}=1</script>\n\u202e/é"


def listed(page, address):
    return sorted(one["id"] for one in page.json(html.unescape(address))["jobs"])


def test_each_count_of_waiting_jobs_leads_to_exactly_them(db, dashboard, tmp_path):
    holder = Holder(db)
    asleep, timed = waiting(db, holder, "sleep", 3600), waiting(db, holder, "signal", 3600)
    twice, cancelled = awaiting(db, holder, "a", "b"), awaiting(db, holder, "c")
    over = waiting(db, holder, "sleep", 3600)
    db.execute("update supervisor.step set until = now() where job_id = %s", [over])
    db.execute("update supervisor.job set run_at = now() where id = %s", [over])
    cancel_jobs(holder.conn, cancelled)
    [later] = enqueue(db, "k", delay=3600)
    behind = gated(holder.conn, after=[later])
    look(holder.conn)
    page = dashboard()

    every = [asleep, timed, twice, behind]
    found = {}
    for path in ("/", "/queues"):
        for address, number in re.findall(r'href="(/jobs\?[^"]*(?:wait|scheduled)[^"]*)">(\d+)<', page.get(path).text):
            found[html.unescape(address).partition("?")[2]] = ids = listed(page, address)
            assert len(ids) == int(number), address
    assert found == {
        "status=waiting": every,
        "queue=default&status=waiting": every,
        "queue=default&status=scheduled": [later],
        "status=waiting&waits_for=parents": [behind],
        "status=queued%2Crunning&waits_for=signal": [timed, twice],
        "status=queued%2Crunning&waits_for=sleep": [asleep],
    }

    words = dict.fromkeys(every, "waiting") | {later: "scheduled", over: "queued", cancelled: "cancelled"}
    rows = re.findall(r'<tr id="job-(\d+)">.*?class="status (\w+)"', page.get("/jobs").text, re.DOTALL)
    assert {int(one): word for one, word in rows} == words
    for one, word in words.items():
        assert f'<h1>Job {one} <span class="status {word}">' in page.get(f"/jobs/{one}").text
    assert page.json(f"/jobs/{asleep}")["job"]["status"] == "queued"

    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, COLUMNS="200")
    assert sorted(map(int, re.findall(r"(\d+) +waiting", cli("jobs", "list").out))) == every
    for command in ("show", "story"):
        assert re.search(rf"job +{asleep} +waiting", cli("jobs", command, str(asleep)).out)
        assert cli("jobs", command, str(asleep), "--json").document["status"] == "queued"
    [queue] = cli("status", "--json").document["queues"]
    assert (queue["waiting"], queue["scheduled"], queue["due"]) == (4, 1, 1)


def test_a_job_with_a_key_is_counted_for_what_it_waits_for(db, dashboard):
    holder, room = Holder(db), {"concurrency_key": "c", "concurrency_limit": 1}
    in_step = waiting(db, holder, "signal", **room)
    later = [enqueue(db, "k", delay=3600, **keys)[0] for keys in ({}, room, {"ordering_key": "o"})]
    look(holder.conn)
    page = dashboard()
    shown = page.json("/queues")
    assert (shown["queues"][0]["scheduled"], listed(page, "/jobs?status=scheduled")) == (3, later)
    assert (shown["gates"]["concurrency"]["jobs"], listed(page, "/jobs?waits_for=concurrency")) == (1, later[1:2])
    assert listed(page, "/jobs?waits_for=signal") == [in_step]
    assert ["permits" in page.get(f"/jobs/{one}").text for one in (in_step, later[1])] == [False, True]


def test_a_wait_has_ended_when_its_signal_came_and_not_when_its_job_went_on(db):
    holder = Holder(db)
    one = awaiting(db, holder, "go")
    db.execute("select supervisor.signal('go', '7')")
    look(holder.conn)
    [held] = holder.claim().jobs
    note = StepNote(one, held.token, StoredStep("w1", 1, 1, "signal", "done", "7", 0), ran_s=0.0)
    assert store_steps_sync(holder.conn, db.schema, holder.session, [note]) == {0}
    assert db.value("select ended_at from supervisor.step") == db.value("select sent_at from supervisor.signal")


def test_waiting_jobs_behind_many_scheduled_ones_are_not_denied(db):
    enqueue(db, "k", delay=60, count=3)
    assert status_sql.depths(db.connect(), db.schema, max_per_lane=2)[0].at_least == ["scheduled"]
    waiting(db, Holder(db), "sleep", 3600)
    assert status_sql.depths(db.connect(), db.schema, max_per_lane=2)[0].at_least == ["scheduled", "waiting"]


@pytest.mark.parametrize("bad", [{"waits_for": "godot"}, {"parent": "7"}, {"parent": 2**63}, {"parent": True}])
def test_a_bad_condition_is_refused(db, bad):
    with pytest.raises(InvalidJob, match=next(iter(bad))):
        cancel_jobs(db.connect(), **bad)


def test_jobs_that_wait_for_a_dependency_or_a_step_retry_are_waiting(db, service, dashboard):
    close_need(db.connect(), "bank")
    service(handlers=HANDLERS, processes=1)
    [needy], [pausing] = enqueue(db, "w.needy"), enqueue(db, "w.pausing")
    page = dashboard()
    wait_until(lambda: listed(page, "/jobs?status=waiting") == [needy, pausing], 10, "both wait")
    [address] = re.findall(r'href="([^"]*need=[^"]*)">bank', page.get("/queues").text)
    assert listed(page, address) == [needy]


def test_an_order_is_followed_and_approved_in_the_browser(db, service, dashboard, browser):
    service(handlers=HANDLERS, processes=1, payload_keys=KEY)
    [order] = enqueue(db, "w.order", {"signals": ["rejected:7", ODD]})
    wait_until(lambda: job(db, order)["waits_for"] == "signal", 10, "it waits")
    children = [one for (one,) in db.rows("select id from supervisor.jobs where kind = 'w.pack' order by id")]
    page = dashboard(payload_keys=KEY)
    browser.open(f"{page.address}/jobs/{order}")
    browser.wait_text("waiting", "#job h1 .status")
    story = r"reserve\s+done.*pack\s+done.*w\.pack done.*waits.*for the signal 'rejected:7'"
    assert re.search(story, browser.text("#steps"), re.DOTALL)
    assert "every job that waits for its name" in browser.text("#signals")
    browser.screenshot("job-waiting")
    browser.dark()
    browser.size(*PHONE)
    browser.screenshot("job-waiting-phone-dark")
    assert browser.script("return document.documentElement.scrollWidth") == PHONE[0]

    browser.one("#signals form:nth-of-type(2) input[name=value]").send_keys('{"by": "ann"}')
    browser.one("#signals form:nth-of-type(2) button").click()
    browser.wait_text('"by": "ann"', "#value")
    assert db.rows("select name from supervisor.signal") == []
    browser.one("#command button").click()
    browser.wait_text("The signal was sent", ".notice.good")
    browser.wait_text("done", "#job h1 .status")
    assert browser.all("#signals form") == []
    [(name, stored)] = db.rows("select name, value from supervisor.signal")
    assert (name, encryption.Keyring(KEY).open_(stored["key_id"], stored["encrypted"])) == (ODD, '{"by":"ann"}')

    browser.one("#steps .child a").click()
    browser.wait_text(f"A child of job {order} w.order done", "#parent")
    browser.one("#parent a").click()
    browser.one("#gathered a").click()
    assert sorted(int(link.text) for link in browser.all("#list tbody th a")) == children
    browser.quiet()


def test_a_signal_is_sent_only_if_it_is_awaited_allowed_and_valid(db, dashboard):
    holder = Holder(db)
    one, late = awaiting(db, holder, "go"), awaiting(db, holder, "late")
    db.execute("update supervisor.step set until = now() where job_id = %s", [late])
    page, reader = dashboard(), dashboard(dashboard_read_only=True)
    form = {"order": "signal", "id": one, "signal": "go"}
    assert "Send the signal" not in reader.get(f"/jobs/{one}").text + page.get(f"/jobs/{late}").text
    assert page.client.post("/jobs/order", data=form).status_code == 403
    assert reader.order(**form).status_code == 403
    for change, status in (
        ({"value": "yes"}, 400),
        ({"signal": ""}, 400),
        ({"id": [one, late]}, 400),
        ({"signal": "other"}, 409),
        ({"signal": "go%00"}, 409),
        ({"id": late, "signal": "late"}, 409),
        ({"id": 999}, 409),
    ):
        assert page.order(**form | change).status_code == status, change
    assert db.rows("select name from supervisor.signal") == []
    assert "The signal was sent" in page.get(page.order(**form).headers["location"]).text
    assert "sent before" in page.get(page.order(**form, value="2").headers["location"]).text
    assert db.rows("select name, value from supervisor.signal") == [("go", None)]


def test_a_message_is_sent_from_the_page_of_its_job_and_shown_there(db, dashboard):
    holder, [one] = Holder(db), enqueue(db, "k")
    holder.wait(holder.claim().jobs[0], Wait("verdict", 1, 1, "message"))
    page, form = dashboard(), {"order": "send", "id": one, "topic": "verdict"}
    before = html.unescape(page.get(f"/jobs/{one}").text)
    assert "Waiting for a message on the topic 'verdict'" in before
    assert "Send the message" in before
    for change, status in (({"value": "yes"}, 400), ({"topic": ""}, 400), ({"topic": "%00"}, 400), ({"id": 999}, 409)):
        assert page.order(**form | change).status_code == status, change
    after = page.get(page.order(**form, value='"<b>no"').headers["location"]).text
    assert "The message was sent" in after
    assert "&lt;b&gt;no" in page.get(f"/jobs/{one}").text
    db.execute("update supervisor.job set payload = %s::jsonb", [encryption.Keyring(KEY).seal("{}")])
    assert page.order(**form, value='"secret"').status_code == 409
    assert db.rows("select topic, value from supervisor.message") == [("verdict", "<b>no")]


def test_no_value_is_stored_in_clear_or_with_a_foreign_key_for_an_encrypted_job(db, dashboard):
    one = awaiting(db, Holder(db), "go")
    db.execute("update supervisor.job set payload = %s::jsonb", [encryption.Keyring(KEY).seal("{}")])
    keyless, form = dashboard(), {"order": "signal", "id": one, "signal": "go"}
    for answer in (keyless.order(**form, value='"secret"'), dashboard(payload_keys=OTHER).order(**form)):
        assert (answer.status_code, encryption.VARIABLE in answer.text) == (409, True)
    assert db.rows("select name from supervisor.signal") == []
    assert keyless.order(**form).status_code == 303, "a signal without a value has no secret"


def test_the_dashboard_beside_the_workers_encrypts_with_their_keys(db, service):
    one, token = awaiting(db, Holder(db), "go"), "a token of many letters"
    started = service(processes=1, payload_keys=KEY, dashboard_port="auto", dashboard_token=token)
    answer = httpx.post(
        f"{started.wait_event('dashboard.serving')['address']}jobs/order",
        data={"order": "signal", "id": one, "signal": "go", "value": "17"},
        headers={"authorization": f"Bearer {token}", "accept": "application/json"},
    )
    assert answer.status_code == 200, answer.text
    assert encryption.key_id_of(db.value("select value from supervisor.signal")) == encryption.Keyring(KEY).ids[0]


def test_a_job_and_its_failure_handler_lead_to_each_other(db, dashboard):
    declared = '{"order": {"parameter": "ended", "job": {"kind": "undo"}}}'
    db.execute("select supervisor.declare_follow_ups(%s::jsonb)", [declared])
    order = db.value("select id from supervisor.enqueue('order')")
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[order]])
    undo = db.value("select id from supervisor.job where kind = 'undo'")
    page = dashboard()
    assert re.search(f'Its failure handler is job <a href="/jobs/{undo}">.*undo', page.get(f"/jobs/{order}").text)
    assert re.search(f'The failure handler of job <a href="/jobs/{order}">.*order', page.get(f"/jobs/{undo}").text)


def test_a_job_is_edited_from_its_page(db, dashboard):
    [one] = enqueue(db, "k")
    db.execute("select supervisor.cancel_job(array[%s])", [one])
    page, form = dashboard(), {"order": "correct", "id": one, "arguments": '{"<b>": 1}', "to_queue": "fast", "retry": 1}
    assert "Save and retry" in page.get(f"/jobs/{one}").text
    for change, status in (({"arguments": "[1]"}, 400), ({"to_priority": "x"}, 400), ({"id": 999}, 409)):
        assert page.order(**form | change).status_code == status, change
    assert "The job was updated" in page.get(page.order(**form).headers["location"]).text
    assert "the argument &lt;b&gt;; the queue from default to fast" in page.get(f"/jobs/{one}").text
    assert db.rows("select queue, payload -> '<b>' from supervisor.job") == [("fast", 1)]
