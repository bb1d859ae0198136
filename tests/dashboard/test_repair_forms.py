"""Repairs from a job's page: its forms keep what was typed, and it offers only what can work."""

import html
import json
import re

import pytest

import supervisor
from supervisor.core.control import retry_preview
from supervisor.core.model.steps import WHEN_DEAD_JOB_HEADER
from supervisor.core.runtime import encryption
from tests.support.encryption_keys import KEY
from tests.support.failed_jobs import dead_with
from tests.support.jobs import dead, enqueue, job
from tests.support.queue import Holder
from tests.support.waits import awaiting

STEPS = (
    {"name": "reserve", "state": "done"},
    {"name": "charge", "state": "done"},
    {"name": "<ship>", "state": "failed", "last_error": "ValueError"},
)


def opened(page, job_id):
    """The fields of the form that edits the job, as the page fills them."""
    text = page.get(f"/jobs/{job_id}").text
    return {
        "order": "correct",
        "id": job_id,
        "opened": re.search(r'name="opened" value="(\w+)"', text)[1],
        "payload": html.unescape(re.search(r"(?s)<textarea[^>]*>(.*)</textarea>", text)[1]),
    }


def buttons(page, job_id):
    return set(re.findall(r"<button[^>]*>([^<]+)</button>", page.get(f"/jobs/{job_id}").text))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"to": "</textarea>\u202e", "n": 1, "old": 0}, {"to": "</textarea>\u202e", "n": True, "new name": None}),
        ({"args": [], "kwargs": {"to": "ann", "cc": "bob"}}, {"args": [], "kwargs": {"to": "anne"}}),
    ],
)
def test_an_edit_begins_with_the_arguments_and_stores_what_the_form_has(db, dashboard, before, after):
    [one], page = enqueue(db, "k", before), dashboard()
    form = opened(page, one)
    assert json.loads(form["payload"]) == before
    assert page.order(**form | {"payload": json.dumps(after)}).status_code == 303
    assert json.dumps(job(db, one)["payload"], sort_keys=True) == json.dumps(after, sort_keys=True)
    late = page.order(**form | {"to_priority": 1})
    assert (late.status_code, "have changed since you opened the form" in late.text) == (409, True)


def test_an_edit_leaves_the_digits_of_other_arguments_alone(db, dashboard):
    one, _ = dead(db, "k", '{"price": 0.12345678901234567890, "to": "ann"}')
    form = opened(page := dashboard(), one)
    assert page.order(**form | {"payload": form["payload"].replace("ann", "bob")}).status_code == 303
    assert db.value("select payload::text from supervisor.jobs") == '{"to": "bob", "price": 0.12345678901234567890}'


def test_a_wrong_value_is_reported_in_the_form_which_keeps_it(db, dashboard):
    [one], page = enqueue(db, "k", {"to": "ann"}), dashboard()
    form = opened(page, one)
    for wrong in ({"payload": '{"to": <bob}'}, {"payload": "[1]"}, {"to_priority": "high"}, {"to_queue": "q" * 500}):
        answer = page.order(**form | wrong)
        [shown] = re.findall(r'(?s)<details id="correct" open>.*?</details>', answer.text)
        assert (answer.status_code, 'role="alert"' in shown, 'data-refresh="0"' in answer.text) == (400, True, True)
        assert all(value in html.unescape(shown) for value in wrong.values())
        assert "<bob" not in shown
    assert job(db, one)["payload"] == {"to": "ann"}


def test_encrypted_arguments_are_not_opened(db, dashboard):
    [one] = enqueue(db, "k")
    db.execute("update supervisor.job set payload = %s::jsonb", [encryption.Keyring(KEY).seal('{"to": "secret"}')])
    text = dashboard(payload_keys=KEY).get(f"/jobs/{one}").text
    assert ("<textarea" in text, "secret" in text, 'name="arguments"' in text) == (False, False, True)


def test_a_signal_is_shown_before_it_is_sent(db, dashboard):
    one, page = awaiting(db, Holder(db), "go"), dashboard()
    assert '<input type="hidden" name="ask" value="1">' in page.get(f"/jobs/{one}").text
    form = {"order": "signal", "id": one, "signal": "go", "ask": 1}
    assert "the handler receives <code>None</code>" in page.order(**form).text
    assert "&#34;&lt;b&gt;&#34;</pre>" in page.order(**form, value='"<b>"').text
    wrong = page.order(**form, value="yes")
    assert (wrong.status_code, 'value="yes" aria-invalid' in wrong.text) == (400, True)
    assert page.order(**form | {"order": "cancel"}).status_code == 400
    assert (db.rows("select from supervisor.signal"), job(db, one)["status"]) == ([], "queued")


def test_run_now_is_offered_only_if_it_makes_the_job_run_sooner(db, dashboard):
    signalled = awaiting(db, Holder(db), "go")
    [later], [due] = enqueue(db, "k", delay=3600), enqueue(db, "k")
    [child], page = enqueue(db, "k", after=[later]), dashboard()
    assert [one for one in (signalled, later, due, child) if "Run now" in buttons(page, one)] == [later]
    assert "Run now" not in page.get("/jobs?status=waiting&waits_for=signal").text


def test_a_running_job_cannot_be_deleted(db, dashboard):
    running, queued = enqueue(db, "k", count=2)
    Holder(db).claim()
    page = dashboard()
    assert ("Delete…" in buttons(page, running), "Delete…" in buttons(page, queued)) == (False, True)


@pytest.mark.parametrize(("reason", "offered"), [("attempts", True), ("handled", False), ("in_doubt", False)])
def test_a_plain_retry_is_offered_only_if_it_can_end_differently(db, dashboard, reason, offered):
    one = dead_with(db, *STEPS)
    db.execute("update supervisor.dead_letter set reason = %s, last_error = 'ValueError'", [reason])
    found = buttons(dashboard(), one)
    assert ("Retry" in found, "Save and retry" in found, "Preview…" in found) == (offered, offered, True)


def test_a_job_whose_transaction_is_committed_is_offered_no_repair(db, dashboard):
    one, page = dead_with(db, *STEPS), dashboard()
    db.execute("update supervisor.dead_letter set reason = 'committed'")
    assert buttons(page, one).isdisjoint({"Retry", "Preview…", "Save"})
    assert page.get(f"/jobs/{one}/retry").status_code == 409


def test_a_retry_from_a_step_does_what_its_preview_says(db, dashboard):
    one, page = dead_with(db, *STEPS), dashboard()

    def preview(query):
        return [(step["step"], step["new_key"]) for step in page.json(f"/jobs/{one}/retry?{query}")["repeats"]["steps"]]

    assert preview("from_step=") == [("reserve", False), ("charge", False), ("<ship>", False)]
    assert preview("from_step=charge&new_keys=1") == [("charge", True), ("<ship>", True)]
    assert "<ship>" not in page.get(f"/jobs/{one}/retry", params={"from_step": "<ship>"}).text
    assert page.get(f"/jobs/{one}/retry?from_step=typo").status_code == 404
    for wrong in ({"new_keys": 1}, {"from_step": "typo"}, {"from_step": "charge", "from_start": 1}):
        assert page.order(order="retry", id=one, **wrong).status_code == 400, wrong
    assert job(db, one)["status"] == "dead"
    assert page.order(order="retry", id=one, from_step="charge", new_keys=1).status_code == 303
    assert db.rows("select name from supervisor.step") == [("reserve",)]
    assert db.rows("select name, renewed from supervisor.past_step order by place") == [
        ("charge", True),
        ("<ship>", True),
    ]
    assert page.get(f"/jobs/{one}/retry").status_code == 409


def test_every_offer_of_a_retry_says_that_a_compensated_step_gets_a_new_key(db, dashboard):
    one, page = dead_with(db, *STEPS), dashboard()
    assert "new idempotency key" not in page.get("/jobs?status=dead").text
    db.execute(
        "update supervisor.dead_letter set headers = jsonb_build_object(%s::text, '{\"id\": 99}'::jsonb)",
        [WHEN_DEAD_JOB_HEADER],
    )
    assert db.value("select supervisor.step_undone(%s, 99, 'charge', 1)", [one])
    assert "charge runs again, with a new idempotency key" in page.get(f"/jobs/{one}").text
    for path in ("/jobs?status=dead", "/jobs/all?order=retry"):
        assert "again with new idempotency keys" in page.get(path).text, path


def test_a_traceback_of_an_earlier_release_is_folded(db, dashboard):
    ours = f'  File "{supervisor.__path__[0]}/worker/running/executor.py", line 1, in _call\n    await run()\n' * 9
    error = f'KeyError: 7\nTraceback (most recent call last):\n{ours}  File "/app/shop.py", line 8, in pay\n    x[7]\n'
    one, _ = dead(db, "k")
    db.execute("update supervisor.dead_letter set last_error = %s", [error])
    text = dashboard().get(f"/jobs/{one}").text
    assert ("9 frames of pg-supervisor" in text, "executor.py" in text, "x[7]" in text) == (True, False, True)


def test_no_step_is_preselected_after_a_handled_error_and_the_preview_warns(db, dashboard):
    one, page = dead_with(db, *STEPS), dashboard()

    def shown():
        [selected] = re.findall(r"<option[^>]* selected>([^<]*)", page.get(f"/jobs/{one}").text)
        previews = [page.get(f"/jobs/{one}/retry", params={"from_step": step}).text for step in ("<ship>", "reserve")]
        return html.unescape(selected), ["may have reversed them" in text for text in previews]

    assert shown() == ("<ship> (failed)", [False, False])
    db.execute("update supervisor.dead_letter set reason = 'handled', last_error = 'ValueError'")
    assert shown() == ("choose a step", [True, False])


def test_the_preview_mentions_a_failure_handler_only_while_one_is_pending(db, dashboard):
    one, page = dead_with(db, *STEPS), dashboard()

    def mentioned():
        return retry_preview.COMPENSATING in page.json(f"/jobs/{one}/retry")["repeats"]["caveat"]

    assert not mentioned()
    [pending] = enqueue(db, "undo")
    db.execute("update supervisor.dead_letter set headers = %s", [json.dumps({WHEN_DEAD_JOB_HEADER: {"id": pending}})])
    assert mentioned()
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[pending]])
    assert not mentioned()


def test_a_job_that_is_dead_for_lack_of_a_signal_can_be_sent_that_signal(db, dashboard):
    missed = {"kind": "signal", "state": "failed"}
    one, page = dead_with(db, {"name": "caught"} | missed, STEPS[0], {"name": "go"} | missed), dashboard()
    assert page.order(order="signal", id=one, signal="go").status_code == 409
    db.execute("update supervisor.dead_letter set reason = 'signal'")
    assert page.json(f"/jobs/{one}")["signals"] == ["go"]
    assert {"Send the signal…", "Retry"} <= buttons(page, one)
    assert page.order(order="signal", id=one, signal="go").status_code == 303
    assert db.rows("select name from supervisor.signal") == [("go",)]


def test_an_edit_without_a_change_says_what_to_do(db, dashboard):
    one, _ = dead(db, "k", '{"to": "ann"}')
    text = (page := dashboard()).order(**opened(page, one), retry=1).text
    assert "Change an argument, the queue or the priority. To run the job again unchanged, use a plain retry" in text


@pytest.mark.parametrize(("reason", "offered"), [("attempts", True), ("handled", False), ("committed", False)])
def test_lists_offer_a_retry_only_if_it_can_help(db, dashboard, reason, offered):
    one, _ = dead(db, "k")
    db.execute("update supervisor.dead_letter set reason = %s", [reason])
    page = dashboard()
    assert [found["job_id"] for found in page.json("/failures")["failures"]] == [one]
    for path in ("/jobs", "/jobs?status=dead", "/failures"):
        assert bool(re.search('value="retry"|order=retry', page.get(path).text)) == offered, path
