"""A retry asks whether to keep or repeat dependent work. Asking runs, cancels and compensates nothing."""

import html
import re

import pytest

from supervisor import cancel_jobs, retry_jobs
from supervisor.core.control.job_commands import RescheduleJobs, RetryJobs
from supervisor.errors import InvalidJob
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import effects, press
from tests.features.failure_handlers.sagas import status
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401
from tests.support.subscriptions import Subscription

# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("choice", [None, "keep"])
def test_the_first_retry_only_asks_and_the_second_keeps(db, choice):
    saga = Subscription(db)
    assert saga.retry(saga.child) == ["charge"]
    assert effects(db, RetryJobs(), [saga.id]) == {("collect", "undecided"): 1}
    assert db.rows("select supervisor.retry_job(array[%s::bigint])", [saga.id]) == [(saga.id,)]
    assert (drain(saga.conn), status(db, saga.id), status(db, saga.child)) == ([], "dead", "queued")
    assert saga.retry(saga.id, dependent=choice) == ["open"]


@pytest.mark.parametrize(("choice", "child"), [("keep", "queued"), ("repeat", "dead")])
def test_retrying_a_workflow_with_its_child_charges_once(db, choice, child):
    saga = Subscription(db)
    assert saga.retry(saga.child, saga.id, dependent=choice) == ["charge", "open"]
    assert status(db, saga.child) == child


def test_the_preview_names_a_child_that_is_retried_too_or_would_be_cancelled(db):
    saga = Subscription(db)
    found = effects(db, RetryJobs(dependent="keep"), [saga.id])
    assert {(None, "with_workflow"), ("charge", "child_new_key")} <= found.keys()
    assert found.keys().isdisjoint({("collect", "lacks_child"), ("open", "parent_compensated")})
    saga.retry(saga.child)
    assert ("charge", "compensated") in effects(db, RetryJobs(dependent="repeat"), [saga.id])
    assert saga.retry(saga.id, dependent="repeat") == ["charge", "open", "undo charge"]


@pytest.mark.parametrize("own_handler", [False, True])
def test_a_retry_before_the_compensation_has_run_asks_too(db, own_handler):
    saga = Subscription(db, is_fixed=True, own_handler=own_handler)
    cancel_jobs(saga.conn, saga.id)
    assert saga.retry(saga.id) == [*["notify"] * own_handler, "undo charge", "undo open"]
    assert "--dependent keep" in db.value("select last_error from supervisor.dead_letter where id = %s", [saga.id])
    assert ("charge", "child_new_key") in effects(db, RetryJobs(), [saga.id])
    assert saga.retry(saga.id) == ["charge", "open"]


def test_a_compensation_does_not_wait_for_a_child_that_was_retried(db):
    saga = Subscription(db, is_fixed=True)
    cancel_jobs(saga.conn, saga.id)
    undo = db.value("select id from supervisor.job where kind = 'subscription.compensate'")
    db.execute("select supervisor.wait_behind(%s, %s::bigint[])", [undo, [saga.child]])  # as if it had been running
    assert saga.retry(saga.child) == ["charge", "undo charge", "undo open"]


def test_a_question_keeps_the_job_in_its_failure_group_and_does_not_depend_on_its_wording(db):
    saga = Subscription(db)
    failure = db.value("select failure from supervisor.failed_job where job_id = %s", [saga.id])
    saga.retry(saga.child)
    assert retry_jobs(saga.conn, failure=failure).retried == 0  # it is the failure of its child job
    assert (retry_jobs(saga.conn, failure=failure, kind="subscription").retried, saga.work()) == (1, [])
    db.execute("update supervisor.dead_letter set last_error = 'in other words'")
    assert (retry_jobs(saga.conn, failure=failure, kind="subscription").retried, saga.work()) == (1, ["open"])


def test_a_question_of_release_0_6_is_not_asked_again(db):
    saga, error = Subscription(db), "If that work is intact, retry the job once more to keep the recorded results"
    db.execute("update supervisor.dead_letter set reason = 'step', last_error = %s where id = %s", [error, saga.id])
    assert saga.retry(saga.id, saga.child) == ["charge", "open"]


def test_rescheduling_names_only_a_sleep_that_ends_early(db):
    saga = Subscription(db, is_fixed=True)
    assert effects(db, RescheduleJobs(), [saga.id, saga.child]) == {("month", "woken"): 1}
    assert effects(db, RescheduleJobs(delay_s=100_000), [saga.child]) == {}


def test_the_command_line_asks_and_lists_each_step_once_and_first(db, cli):
    saga = Subscription(db)
    with pytest.raises(InvalidJob, match="keep or repeat"):
        retry_jobs(saga.conn, saga.id, dependent="both")
    asked = cli("jobs", "retry", str(saga.id))
    assert (asked.code, asked.out) == (0, "0 queued again, 1 waiting for your choice\n")
    assert "open" not in asked.err
    said = cli("jobs", "retry", str(saga.id), "--dependent", "repeat", "--dry-run").err
    assert "open runs again, with a new idempotency key" in said.splitlines()[0]
    assert (said.count("open"), said.count("collect"), status(db, saga.id)) == (1, 1, "dead")
    assert "nothing was changed" in said
    cli("jobs", "retry", "--status", "dead", "--dependent", "keep", "--yes")
    assert saga.work() == ["charge", "open"]


@pytest.mark.parametrize("way", ["job", "failure", "all"])
def test_the_dashboard_has_a_button_for_each_choice(db, dashboard, way):
    saga, page = Subscription(db), dashboard()
    failure = db.value("select failure from supervisor.failed_job where job_id = %s", [saga.id])
    if way == "all":
        link = re.search(r'href="([^"]+)">Repeat the', page.get("/jobs/all?order=retry&kind=subscription").text)[1]
        shown, button = page.get(html.unescape(link)), "Retry 1 job"
    else:
        path, fields = ("/jobs/order", {"id": saga.id}) if way == "job" else ("/failures/order", {"failure": failure})
        # The retry of a failure skips a compensated workflow if the error was that of its child job.
        db.execute("update supervisor.dead_letter set errors = errors #- '{-1,cause}'")
        question = page.order(path, order="retry", ask=1, **fields).text
        shown = press(page, question, "Repeat the dependent work…", dependent="repeat")
        button = f"Retry job {saga.id}" if way == "job" else "Retry 2 jobs"  # the child job has the same failure
    assert ("enqueues its child jobs again" in shown.text, status(db, saga.id)) == (True, "dead")
    press(page, shown.text, button)
    assert saga.work() == ["charge", "open"]
