"""A command says beforehand which steps it reverses or repeats, in every front end. Pages ask, and scripts go on."""

import html

import pytest

from supervisor import Ended, SyncJob, cancel_jobs, handler, workflow
from supervisor.core.control import paging
from supervisor.core.control.job_commands import CancelJobs, CompensateJobs, DeleteJobs, RescheduleJobs, RetryJobs
from supervisor.core.runtime import exit_codes
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import effects, press
from tests.features.failure_handlers.sagas import charge, refund, sagas, status  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import dead, enqueue
from tests.support.waiting import wait_until

# ruff: noqa: F811 - the fixtures

REVERSED = "step 'charge' is reversed by its compensation"
REPEATED = "runs again with a new idempotency key"


def test_the_preview_knows_each_state_of_a_compensation(db, sagas, monkeypatch):
    for command, state, effect in (
        (RetryJobs(), "compensated", "new_key"),
        (RetryJobs(), "rejected", "new_key"),
        (RetryJobs(), "compensating", "compensated_and_repeated"),
        (RetryJobs(), "held", None),
        (RetryJobs(from_start=True), "held", "same_key"),
        (RetryJobs("charge", new_keys=True), "held", "new_key"),
        (RetryJobs(), "waiting", None),
        (CancelJobs(), "waiting", "compensated"),
        (DeleteJobs(), "waiting", "compensated"),
        (DeleteJobs(), "held", None),
        (CompensateJobs(), "held", "compensated"),
        (CompensateJobs(), "compensated", None),
        (RescheduleJobs(), "waiting", None),
    ):
        assert effects(db, command, [sagas[state]]) == ({("charge", effect): 1} if effect else {}), (command, state)
    monkeypatch.setattr(paging, "BATCH", 1)
    assert effects(db, CancelJobs(), [sagas["held"]]) == {(None, "cancel_recorded"): 1}
    assert effects(db, RetryJobs(), list(sagas.values()))["charge", "new_key"] == 2


def test_the_preview_includes_child_jobs_and_failure_handlers(db, sagas):
    @handler("clean up")
    def clean_up(ended: Ended) -> None: ...

    @workflow("child", when_dead=clean_up)
    def child(job: SyncJob) -> None:
        job.step("charge", charge)
        job.wait_for("never")

    @workflow("parent")
    def parent(job: SyncJob) -> None:
        job.gather("all", [child.new_job(), child.new_job()])

    job_id = parent.enqueue(conn := db.connect()).id
    drain(conn)
    assert effects(db, CancelJobs(), [job_id]) == {(None, "handler"): 2}
    cancel_jobs(conn, job_id)
    children = [one for (one,) in db.rows("select id from supervisor.jobs where kind = 'child'")]
    assert effects(db, RetryJobs(), children) == {(None, "handler_pending"): 2, (None, "workflow_stays"): 1}


def test_the_preview_includes_the_workflows_that_wait_for_a_job(db, sagas, monkeypatch):
    @handler("plain")
    def plain() -> None: ...

    @workflow("middle")
    def middle(job: SyncJob) -> None:
        job.gather("all", [plain.new_job(), plain.at(in_=3600).new_job()])

    @workflow("parent", compensate={"charge": refund})
    def parent(job: SyncJob) -> None:
        job.step("charge", charge)
        job.gather("all", [middle.new_job()])

    job_id = parent.enqueue(conn := db.connect()).id
    drain(conn)
    done, queued = (one for (one,) in db.rows("select id from supervisor.jobs where kind = 'plain' order by status"))
    for command, child in ((CancelJobs(), queued), (DeleteJobs(), queued), (DeleteJobs(), done)):
        assert effects(db, command, [child]) == {("charge", "parent_compensated"): 1}
    assert effects(db, CancelJobs(), [done]) == {}
    assert effects(db, CancelJobs(), [job_id, queued]) == {("charge", "compensated"): 1}
    monkeypatch.setattr(paging, "BATCH", 1)
    assert effects(db, DeleteJobs(), [done, queued]) == {("charge", "parent_compensated"): 1}


def test_the_retry_of_a_compensation_job_says_what_it_reverses(db, sagas):
    job_id = db.value("select max(id) from supervisor.jobs where kind = 'order.compensate'")
    cancel_jobs(db.connect(), job_id)
    assert effects(db, RetryJobs(), [job_id]) == {("charge", "compensated"): 1}


def test_rescheduling_a_postponed_compensation_job_says_what_it_reverses(db, sagas):
    ids = [one for (one,) in db.rows("select id from supervisor.job where kind = 'order.compensate'")]
    assert effects(db, RescheduleJobs(), ids) == {}
    db.execute("select supervisor.reschedule_job(%s::bigint[], null, '1 day')", [ids])
    assert effects(db, RescheduleJobs(), ids) == {("charge", "compensated"): 1}, "the other one is held"


def test_the_cli_shows_the_consequences_before_it_asks_and_needs_no_new_flag(db, sagas, cli):
    asked = cli("jobs", "retry", "--kind", "order", "--status", "dead,cancelled")
    assert (asked.code, REPEATED in asked.err, "skipping 1 job that was rejected" in asked.err) == (
        exit_codes.USAGE,
        True,
        True,
    )
    rehearsed = cli("jobs", "cancel", "--kind", "order", "--dry-run", "--json")
    wanted = {"kind": "order", "step": "charge", "effect": "compensated", "jobs": 1, "first": sagas["waiting"]}
    assert rehearsed.document["consequences"] == [wanted]
    assert REVERSED in cli("jobs", "cancel", str(sagas["waiting"])).err
    assert f"supervisor jobs compensate {sagas['held']}" in " ".join(
        cli("jobs", "show", str(sagas["held"])).out.split()
    )
    assert REVERSED in cli("jobs", "compensate", "--kind", "order", "--yes").err
    assert REPEATED in cli("jobs", "correct", str(sagas["compensated"]), "{}", "--priority", "1", "--retry").err
    cli("jobs", "retry", "--kind", "order", "--status", "dead,cancelled", "--yes")
    assert {state for state, one in sagas.items() if status(db, one) != "queued"} == {"rejected"}


def state_of(db, job_id):
    return db.rows("select status, headers from supervisor.jobs where id = %s", [job_id])


def test_each_button_asks_first_and_the_answer_carries_the_command_out(db, sagas, dashboard):
    page = dashboard()
    for state, path, button, said in (
        ("waiting", "/jobs/{}", "Cancel", REVERSED),
        ("compensating", "/jobs/{}", "Retry", "first reversed"),
        ("rejected", "/jobs", "Retry", REPEATED),
        ("held", "/jobs/{}", "Compensate…", REVERSED),
    ):
        job_id = sagas[state]
        before = state_of(db, job_id)
        question = press(page, page.get(path.format(job_id)).text, button, id=job_id)
        assert (question.status_code, said in html.unescape(question.text)) == (200, True), state
        assert state_of(db, job_id) == before
        assert press(page, question.text, f"{button.rstrip('…')} job {job_id}").status_code == 303
        assert state_of(db, job_id) != before


@pytest.mark.parametrize("order", ["retry", "canary"])
def test_the_failures_page_asks_before_it_charges_again(db, sagas, dashboard, order):
    page, job_id = dashboard(), sagas["compensated"]
    failure = db.value("select failure from supervisor.failed_job where job_id = %s", [job_id])
    assert 'name="ask"' in page.get("/failures").text
    question = page.order("/failures/order", order=order, failure=failure, ask=1)
    assert (REPEATED in question.text, status(db, job_id)) == (True, "dead")
    assert REPEATED in page.get("/jobs/all?order=retry&kind=order").text
    assert press(page, question.text, f"Retry job {job_id}{' with a canary' * (order == 'canary')}").is_redirect
    wait_until(lambda: status(db, job_id) == "queued")


def test_other_jobs_and_routes_without_the_field_are_not_asked_about(db, sagas, dashboard):
    page, [queued], (failed, _) = dashboard(), enqueue(db, "k", delay=60), dead(db, "other", queue="other")
    assert press(page, page.get(f"/jobs/{queued}").text, "Cancel").status_code == 303
    assert page.order(order="retry", id=failed, ask=1).status_code == 303
    assert page.order(order="cancel", id=sagas["waiting"]).status_code == 303
    assert [status(db, one) for one in (queued, failed, sagas["waiting"])] == ["cancelled", "queued", "cancelled"]


def test_the_dashboard_shows_a_held_compensation(db, sagas, dashboard):
    page = dashboard()
    [remark] = [one for one in page.json("/overview.json")["remarks"] if "compensated" in one["text"]]
    assert [one["id"] for one in page.json(remark["path"].replace("?", ".json?"))["jobs"]] == [sagas["held"]]
    assert 'id="held"' in page.get(f"/jobs/{sagas['held']}").text
    assert "Compensate" not in page.get(f"/jobs/{sagas['compensated']}").text
