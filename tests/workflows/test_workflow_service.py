"""Workflows in a running service: what the history keeps, a cancelled step, and a step after the job's transaction."""

import pytest
from cryptography.fernet import Fernet

from supervisor import cancel_jobs, delete_jobs, enqueue, get_job, retry_jobs
from supervisor.core.runtime import encryption
from tests.support.jobs import job
from tests.support.waiting import wait_until


@pytest.fixture
def conn(db):
    db.execute("create table written (what text)")
    db.execute("grant all on written to public")
    return db.connect()


@pytest.fixture
def start(service):
    return lambda **options: service(processes=1, handlers="tests.workflows.workflow_handlers", **options)


def becomes(db, job_id, status):
    db.wait_for(f"select status::text from supervisor.jobs where id = {job_id}", status, 30)


def kept(db, job_id):
    """Whether the history has the job's arguments, and whether it has the result of its step."""
    becomes(db, job_id, "done")
    statement = "select payload is not null, steps::text ~ 'payment-7' from supervisor.history where id = %s"
    return db.rows(statement, [job_id])[0]


@pytest.mark.parametrize("setting", [False, True])
def test_the_history_keeps_the_arguments_and_results_of_a_workflow_unless_it_opts_out(db, conn, start, setting):
    ids = {kind: enqueue(conn, f"w.{kind}", {"order_id": 7}).id for kind in ("kept", "private", "usual")}
    start(keep_payload=setting)
    found = {kind: kept(db, job_id) for kind, job_id in ids.items()}
    assert found == {"kept": (True, True), "private": (False, False), "usual": (setting, setting)}


def test_kept_arguments_and_results_are_encrypted_and_can_be_erased(db, conn, start):
    key = Fernet.generate_key().decode()
    encryption.use(key)
    try:
        job_id = enqueue(conn, "w.kept", {"order_id": 7}).id
        start(payload_keys=key)
        assert kept(db, job_id) == (True, False)
        assert "order_id" not in db.value("select payload::text from supervisor.history")
        info = get_job(conn, job_id)
        assert (info.payload, [step.value for step in info.steps]) == ({"order_id": 7}, ["payment-7"])
        delete_jobs(conn, job_id)
    finally:
        encryption.use(None)
    assert db.value("select count(*) from supervisor.history") == 0


def test_a_cancel_in_a_step_compensates_the_others_and_asks_about_that_one(db, conn, start):
    start()
    job_id = enqueue(conn, "w.saga", {"order_id": 7}).id
    wait_until(lambda: db.value("select count(*) from supervisor.step where name = 'ship'"), 30, "it ships")
    cancel_jobs(conn, job_id)
    becomes(db, job_id + 1, "dead")
    assert db.rows("select what from written") == [("the bank refunds payment-7",)]
    assert f"step 'ship' of job {job_id} has not recorded a result" in job(db, job_id + 1)["last_error"]


@pytest.mark.parametrize("history_days", [7, 0])
def test_a_step_after_the_transaction_makes_the_job_dead_without_a_retry_or_failure_handler(
    db, conn, start, history_days
):
    running = start(keep_history_days=history_days)
    job_id = enqueue(conn, "w.late", {"order_id": 7}).id
    becomes(db, job_id, "dead")
    running.wait_event("job.dead", job_id=job_id)
    found = job(db, job_id)
    assert (found["reason"], found["payload"]) == ("committed", {"order_id": 7})
    assert "step 'charge'" in found["last_error"]

    assert retry_jobs(conn, kind="w.late").retried == 0
    assert db.rows("select id, status::text from supervisor.jobs") == [(job_id, "dead")]
    assert db.rows("select what from written") == [("late",)]
