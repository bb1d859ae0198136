"""Jobs, queues and schedules in Django's admin: who may do what, commands, and texts that stay texts."""

# ruff: noqa: F811 - the fixture

import html
import json
import re
from datetime import UTC, datetime
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.db import connection
from django.test import override_settings

from supervisor import cancel_jobs, enqueue
from supervisor.core.model.result_ids import job_id_of
from supervisor.queues import set_queue
from supervisor.schedules import add_schedule
from tests.django.admin_site import (
    EVIL,
    browser,  # noqa: F401
    told,
)
from tests.features.failure_handlers.sagas import sagas  # noqa: F401
from tests.support.database import Database
from tests.support.project.tasks import add
from tests.support.queue import Holder
from tests.support.schedule_editing import add_many
from tests.support.subscriptions import Subscription
from tests.support.waits import waiting


@pytest.mark.filterwarnings("error:Overriding")
def test_jobs(browser: Any, db: Database) -> None:
    job = enqueue(connection, EVIL, {"name": EVIL}, queue=f"{EVIL}&", max_attempts=1, unique_key="k").id
    other = enqueue(connection, "mail.welcome").id
    admin, reader, stranger = browser("view_job", "change_job"), browser("view_job"), browser()

    assert stranger.get("/admin/supervisor/job/").status_code == 403
    for page, shown in (
        ("", {EVIL, "mail.welcome"}),
        ("?q=mail.welcome", {"mail.welcome"}),
        (f"?q={job}", {EVIL}),
        ("?q=k", {EVIL}),
        ("?status=dead", set()),
        ("?queue=default", {"mail.welcome"}),
        (f"{job}/change/", {EVIL}),
    ):
        text = reader.get(f"/admin/supervisor/job/{page}").content.decode()
        listed = text.partition('id="result_list"')[2].partition("changelist-filter")[0]
        listed = listed or text.partition('id="job_form"')[2]
        assert {kind for kind in (EVIL, "mail.welcome") if html.escape(kind) in listed} == shown, page
        assert EVIL not in text

    assert reader.post(f"/admin/supervisor/job/{job}/change/", {"_cancel": "1"}).status_code == 403
    told(reader, "job/", action="cancel", _selected_action=[job])
    assert db.value("select count(*) from supervisor.job") == 2, "a reader changes nothing"

    assert told(admin, f"job/{job}/change/", _cancel=1) == ["Cancelled: 1"]
    assert told(admin, "job/", action="cancel", _selected_action=[job, other]) == [
        "Cancelled: 1",
        "Already finished: 1",
    ]
    assert told(admin, f"job/{job}/change/", _retry=1) == ["Retried: 1"]
    assert db.rows("select id, status from supervisor.jobs order by id") == [(job, "queued"), (other, "cancelled")]
    assert db.value("select count(*) from django_admin_log") == 3
    assert b"cancelled by an operator" in admin.get(f"/admin/supervisor/job/{other}/change/").content
    for forbidden in ("add/", f"{job}/delete/"):
        assert admin.get(f"/admin/supervisor/job/{forbidden}").status_code == 403


def test_counts_of_a_supervisor_are_shown_with_their_age(browser: Any, db: Database) -> None:
    reader = browser("view_queue")
    assert b"counted these jobs" not in reader.get("/admin/supervisor/queue/").content
    db.execute(
        "insert into supervisor.figure (name, value, counted_at, good_until, turn_at) "
        "values ('depths', %s, now() - interval '5 days', now() + interval '1 day', now())",
        ['{"queues": [{"queue": "mail", "due": 7000}]}'],
    )
    assert b"A supervisor counted these jobs 5 d" in reader.get("/admin/supervisor/queue/").content


def test_queues_and_schedules(browser: Any, db: Database) -> None:
    enqueue(connection, "mail", queue=EVIL)
    db.execute(
        "insert into supervisor.schedule (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes, "
        "payload) values (%s, 'report', '0 3 * * *', 'UTC', 1, 'default', 0, 1, 3, '{}')",
        [EVIL],
    )
    admin = browser("view_queue", "change_queue", "view_schedule", "change_schedule")
    reader = browser("view_queue")

    for page in ("queue/", "schedule/"):
        text = admin.get(f"/admin/supervisor/{page}").content.decode()
        assert html.escape(EVIL) in text
        assert EVIL not in text
    assert b"_pause" not in reader.get("/admin/supervisor/queue/").content
    assert reader.get("/admin/supervisor/schedule/").status_code == 403
    assert reader.post("/admin/supervisor/queue/", {"_pause": EVIL}).status_code == 403

    assert told(admin, "queue/", _pause=EVIL) == ["Paused: 1"]
    assert db.rows("select name, paused_by from supervisor.queue") == [(EVIL, "user 4")]
    assert told(admin, "queue/", _resume=EVIL) == ["Resumed: 1"]

    def act(name: str) -> list[str]:
        return told(admin, "schedule/", action=name, _selected_action=[EVIL])

    assert act("pause") == ["Paused: 1"]
    assert act("pause") == ["Already paused: 1"]
    assert b"paused by user 4" in admin.get("/admin/supervisor/schedule/").content
    assert act("run") == ["Enqueued a job: 1"]
    assert act("resume") == ["Resumed: 1"]
    assert db.value("select count(*) from supervisor.job where kind = 'report'") == 1


def test_the_search_finds_a_part_of_a_kind_and_a_key_of_digits(browser: Any) -> None:
    first = enqueue(connection, "shop.tasks.send_receipt", unique_key="4711").id
    second = enqueue(connection, "report.2026", unique_key=str(first)).id
    reader = browser("view_job")
    for term, found in (
        ("RECEIPT", [first]), ("4711", [first]), (first, [second, first]), ("2026", [second]),
        ("%", []), ("9" * 5000, []),
    ):  # fmt: skip
        page = reader.get("/admin/supervisor/job/", {"q": term})
        assert [job.pk for job in page.context["cl"].result_list] == found, term


@pytest.mark.parametrize("size", [1, 100_000])
def test_a_page_leaves_out_the_message_of_a_celery_task_with_hidden_arguments(
    browser: Any, db: Database, size: int
) -> None:
    message = json.dumps({"hides_arguments": ["argsrepr"], "bytes": "c2VjcmV0" * size})
    payload = json.dumps({"args": ["***"], "kwargs": {}, "celery": message})
    job_id = db.value("select id from supervisor.enqueue('log_in', %s::jsonb)", [payload])
    page = browser("view_job").get(f"/admin/supervisor/job/{job_id}/change/").content.decode()
    assert ("***" in page, "c2VjcmV0" in page) == (True, False)


def test_a_page_shows_the_state_of_a_workflow(browser: Any, db: Database) -> None:
    job_id = db.value("select id from supervisor.enqueue('k')")
    reader, address = browser("view_job"), f"/admin/supervisor/job/{job_id}/change/"
    assert "field-state_" not in reader.get(address).text
    db.execute("""update supervisor.job set workflow_state = '"in review"'""")
    assert "in review" in reader.get(address).text


def test_no_job_that_sql_accepts_breaks_a_page(browser: Any, db: Database) -> None:
    shown = {
        '{"deep": ' + "[" * 3000 + "]" * 3000 + "}": "[[[[",
        '{"long": ' + "7" * 5000 + "}": "7777",
        '{"large": 1' + "0" * 400 + ".5}": "0000.5",
        '{"much": "' + "x" * 200_000 + '"}': "more than 100000 characters",
        '{"key_id": "k1", "encrypted": "' + "x" * 200_000 + '"}': "encrypted with key k1",
    }
    insert = "insert into supervisor.job (kind, payload, headers) values ('odd', %s::jsonb, %s::jsonb) returning id"
    jobs = {db.value(insert, [text, text]): part for text, part in shown.items()}
    for run_at in ("1970-01-01 00:00:00+00", "9999-12-30 23:59:59+00"):
        jobs[db.value("select id from supervisor.enqueue('odd', run_at => %s::timestamptz)", [run_at])] = "odd"
    admin = browser("view_job", "change_job", "view_queue")

    for zone in ("Asia/Tokyo", "America/Chicago"):
        with override_settings(TIME_ZONE=zone):
            assert admin.get("/admin/supervisor/job/").context["cl"].result_count == len(jobs)
            assert admin.get("/admin/supervisor/queue/").status_code == 200
            for job, part in jobs.items():
                assert part in admin.get(f"/admin/supervisor/job/{job}/change/").content.decode()
    assert told(admin, "job/", action="cancel", _selected_action=list(jobs)) == [f"Cancelled: {len(jobs)}"]


def test_columns_that_the_model_lacks_are_shown(browser: Any, db: Database) -> None:
    job = enqueue(connection, "mail.welcome", fair_key=EVIL, fair_weight=3).id
    reader = browser("view_job")
    for page in ("", f"{job}/change/"):
        text = reader.get(f"/admin/supervisor/job/{page}").content.decode()
        assert html.escape(f"fair key: {EVIL}; fair weight: 3") in text


def test_jobs_are_found_by_their_tags(browser: Any, db: Database) -> None:
    enqueue(connection, "mail.welcome", tags=["vip", "eu"])
    enqueue(connection, "mail.other", tags=["eu"])
    text = browser("view_job").get("/admin/supervisor/job/?tags=vip,eu").content.decode()
    assert "tags: eu, vip" in text
    assert "mail.other</a>" not in text


def test_a_waiting_job_is_labelled_waiting_and_its_count_links_to_it(browser: Any, db: Database) -> None:
    asleep = waiting(db, Holder(db), "sleep", 3600)
    enqueue(connection, "other")
    reader = browser("view_job", "view_queue")
    link = "job/?queue=default&status=waiting"
    assert f'<a href="../{html.escape(link)}">1</a>' in reader.get("/admin/supervisor/queue/").content.decode()
    listed = reader.get(f"/admin/supervisor/{link}")
    assert [job.pk for job in listed.context["cl"].result_list] == [asleep]
    assert '<td class="field-status_">Waiting</td>' in listed.content.decode()
    page = reader.get(f"/admin/supervisor/job/{asleep}/change/").content.decode()
    assert ">Waiting<" in page
    assert "waiting in step go for" in page


def test_a_command_that_reverses_or_repeats_a_step_asks_first(browser: Any, db: Database, sagas: Any) -> None:
    admin = browser("view_job", "change_job")
    for state, action, said, then in (
        ("waiting", "cancel", "is reversed by its compensation", "Cancelled: 1"),
        ("compensated", "retry", "with a new idempotency key", "Retried: 1"),
        ("held", "compensate", "is reversed by its compensation", "Compensated: 1"),
    ):
        job, before = sagas[state], db.rows("select id, status, headers from supervisor.jobs order by id")
        page = admin.get(f"/admin/supervisor/job/{job}/change/").content.decode()
        assert ('name="_compensate"' in page) == (state == "held")
        question = admin.post("/admin/supervisor/job/", {"action": action, "_selected_action": [job]})
        assert said in question.content.decode()
        assert db.rows("select id, status, headers from supervisor.jobs order by id") == before
        assert told(admin, "job/", action=action, _selected_action=[job], _sure=job) == [then]


def test_a_retry_offers_to_keep_or_repeat_dependent_work(browser: Any, db: Database, sagas: Any) -> None:
    saga, admin = Subscription(db), browser("view_job", "change_job")
    form = {"action": "retry", "_selected_action": [saga.id]}
    assert 'name="_dependent" value="repeat"' in admin.post("/admin/supervisor/job/", form).content.decode()
    shown = admin.post("/admin/supervisor/job/", form | {"_dependent": "repeat"})
    assert "enqueues its child jobs again" in shown.content.decode()
    assert told(admin, "job/", **dict(shown.context["fields"]), _sure=saga.id) == ["Retried: 1"]
    assert saga.work() == ["charge", "open"]


@pytest.mark.parametrize(("choice", "status"), [({"_skip_rejected": 1}, "cancelled"), ({}, "queued")])
def test_a_bulk_retry_asks_about_rejected_jobs(browser: Any, db: Database, choice: dict[str, int], status: str) -> None:
    admin, jobs = browser("view_job", "change_job"), [enqueue(connection, "k").id for _ in range(2)]
    told(admin, "job/", action="cancel", _selected_action=jobs)
    db.execute("update supervisor.dead_letter set reason = 'rejected' where id = %s", [jobs[1]])
    form = {"action": "retry", "index": 0, "select_across": 1, "_selected_action": jobs[:1]}

    assert (
        "1 of these jobs was rejected" in admin.post("/admin/supervisor/job/?status=cancelled", form).content.decode()
    )
    assert db.statuses() == {"cancelled": 2}
    told(admin, "job/?status=cancelled", **form, **choice, _sure=jobs[1])

    assert db.rows("select status from supervisor.jobs order by id") == [("queued",), (status,)]


def test_a_retry_of_all_that_match_takes_only_dead_jobs(browser: Any, db: Database) -> None:
    admin, jobs = browser("view_job", "change_job"), [enqueue(connection, "k").id for _ in range(2)]
    told(admin, "job/", action="cancel", _selected_action=jobs)
    db.execute("update supervisor.dead_letter set status = 'dead' where id = %s", [jobs[1]])

    said = told(admin, "job/?kind=k", action="retry", index=0, select_across=1, _selected_action=jobs[:1])

    assert said == ["Cancelled jobs are left out. To include them, filter by status.", "Retried: 1"]
    assert db.rows("select status from supervisor.jobs order by id") == [("cancelled",), ("queued",)]


def test_a_retry_says_that_a_transaction_has_committed(browser: Any, db: Database) -> None:
    admin, jobs = browser("view_job", "change_job"), [enqueue(connection, "k").id]
    told(admin, "job/", action="cancel", _selected_action=jobs)
    db.execute("update supervisor.dead_letter set status = 'dead', reason = 'committed'")

    [said] = told(admin, "job/", action="retry", _selected_action=jobs)

    assert said.endswith("or its transaction has committed: 1")


def test_a_job_shows_only_the_headers_of_the_application(browser: Any) -> None:
    job = enqueue(connection, "k", headers={"tenant": "acme", "supervisor-round": 81}).id
    page = browser("view_job").get(f"/admin/supervisor/job/{job}/change/").content.decode()
    assert ("acme" in page, "supervisor-round" in page) == (True, False)


def test_the_pages_have_what_django_unfold_needs(browser: Any) -> None:
    """That theme names filters, shows the button of actions by a script, and puts a job's buttons outside its form."""
    job_id, client = enqueue(connection, "mail").id, browser("view_job", "change_job")

    listing = client.get("/admin/supervisor/job/")
    page = client.get(f"/admin/supervisor/job/{job_id}/change/").text

    assert [spec.parameter_name for spec in listing.context["cl"].filter_specs] == ["conditions"]
    assert 'x-model="action"' in listing.text
    assert 'id="job_form"' in page
    assert 'form="job_form" name="_cancel"' in page


def test_the_search_finds_the_job_of_a_result(browser: Any) -> None:
    result, _ = add.enqueue(1), add.enqueue(2)

    listing = browser("view_job").get("/admin/supervisor/job/", {"q": result.id})

    assert [job.pk for job in listing.context["cl"].result_list] == [job_id_of(result.id)]


def test_a_schedule_is_found_by_a_part_of_its_name_and_its_times_have_a_zone(browser: Any, db: Database) -> None:
    add_many(db, 1, 500)
    db.execute("update supervisor.schedule set next_at = '2030-01-01 06:00+00'")
    with override_settings(TIME_ZONE="Asia/Tokyo"):
        page = browser("view_schedule").get("/admin/supervisor/schedule/?q=L:00317")
    assert [entry.name for entry in page.context["cl"].result_list] == ["bill:00317"]
    assert "Jan. 1, 2030, 3 p.m. JST" in page.text


def test_queues_and_schedules_have_a_history(browser: Any, db: Database) -> None:
    name = "a/b_2F é?"
    enqueue(connection, "mail", queue=name)
    add_schedule(connection, name, "mail", cron="0 6 * * *")
    admin, stranger = browser("change_queue", "change_schedule"), browser()
    told(admin, "queue/", _pause=name)
    told(admin, "queue/", _resume=name)
    told(admin, "schedule/", action="pause", _selected_action=[name])

    for model, changes in (("queue", ["Paused.", "Resumed."]), ("schedule", ["Paused."])):
        [link] = re.findall(r'href="([^"]*)">History', admin.get(f"/admin/supervisor/{model}/").text)
        history = admin.get(html.unescape(link))
        assert [entry.get_change_message() for entry in history.context["action_list"]] == changes
        assert stranger.get(html.unescape(link)).status_code == 403
    recent = LogEntry.objects.latest("pk").get_admin_url()
    assert "Paused." in admin.get(recent, follow=True).text


def test_a_limit_per_worker_and_a_search_for_a_payload_that_was_not_kept(browser: Any, db: Database) -> None:
    set_queue(connection, "mail", max_per_worker=2)
    reader = browser("view_queue", "view_job")
    assert "<td>2 per worker</td>" in reader.get("/admin/supervisor/queue/").text
    assert "Done jobs keep their payload only" in reader.get("/admin/supervisor/job/", {"arguments": '{"a": 1}'}).text


def test_a_job_that_was_cancelled_early_is_not_due(browser: Any, db: Database) -> None:
    job = enqueue(connection, "mail", run_at=datetime(2090, 6, 1, tzinfo=UTC)).id
    admin = browser("change_job")
    pages = ("/admin/supervisor/job/", f"/admin/supervisor/job/{job}/change/")
    assert all("2090" in admin.get(page).text for page in pages)
    cancel_jobs(connection, job)
    assert not any(", 2090" in admin.get(page).text for page in pages)
