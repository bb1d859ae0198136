"""In a running service: no step begins in a run that has to stop, and none goes on after its run."""

import signal as signals

import pytest

from supervisor import cancel_jobs, enqueue, result_of, signal
from supervisor.core.runtime import exit_codes
from tests.support.jobs import job
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def conn(db):
    return db.connect()


@pytest.fixture
def start(service):
    return lambda **options: service(processes=1, handlers="tests.workflows.stopping_handlers", **options)


@pytest.fixture
def go(tmp_path):
    return tmp_path / "go"


def notes(db):
    return sorted(row[0] for row in db.rows("select note from effects"))


def noted(db, *wanted):
    wait_until(lambda: notes(db) == sorted(wanted), 30, f"the effects are {wanted}")


def becomes(db, job_id, status):
    wait_until(lambda: job(db, job_id)["status"] == status, 30, f"job {job_id} is {status}")


def test_a_deploy_lets_the_present_steps_end_and_repeats_none(db, conn, start, go):
    running = start()
    job_id = enqueue(conn, "stop.campaign", {"go": str(go)}).id
    noted(db, "a 0", "b 0")
    running.send(signals.SIGTERM)
    running.wait_event("worker.draining")
    go.touch()
    assert running.wait_exit() == exit_codes.OK
    assert (notes(db), job(db, job_id)["attempts"]) == (["a 0", "b 0"], 0)
    start()
    becomes(db, job_id, "done")
    assert notes(db) == [f"{branch} {number}" for branch in "ab" for number in range(3)]


@pytest.mark.parametrize("how", ["cancelled", "timed out", "lost"])
def test_no_step_begins_in_a_run_that_has_to_stop(db, conn, start, go, how):
    running = start(kill_after_s=60)
    options = {"timeout": 0.2, "max_attempts": 1} if how == "timed out" else {}
    job_id = enqueue(conn, "stop.saga", {"go": str(go)}, **options).id
    noted(db, "ship")
    if how == "cancelled":
        cancel_jobs(conn, job_id)
        running.wait_event("job.cancelling")
    elif how == "lost":
        db.execute("update supervisor.job set claims = claims + 1")
    else:
        db.wait_for("select clock_timestamp() > started_at + timeout from supervisor.job", True)
    go.touch()
    wait_until(lambda: "left" in notes(db), 30, "the handler has ended")
    assert notes(db) == ["left", "ship"]


def test_the_thread_of_a_step_that_timed_out_is_killed_before_the_retry(db, conn, start):
    running = start(restart_backoff_s=0)
    becomes(db, enqueue(conn, "stop.slow_thread").id, "done")
    first, second = (row[0] for row in db.rows("select pid from effects order by attempt"))
    assert first != second
    assert running.events("job.killed", pid=first)


def test_an_async_handler_behind_a_plain_decorator_has_steps_and_waits(db, conn, start):
    start()
    job_id = enqueue(conn, "stop.decorated").id
    wait_until(lambda: job(db, job_id)["waits_for"] == "signal", 30, "the job waits")
    signal(conn, "go", "yes")
    assert result_of(conn, job_id, timeout=30) == ["paid", "yes"]


def test_waits_end_while_a_step_keeps_the_job_in_its_worker(db, conn, start, go):
    start()
    job_id = enqueue(conn, "stop.beside", {"go": str(go)}).id
    noted(db, "woke")
    signal(conn, "answer", "yes")
    noted(db, "woke", "heard")
    go.touch()
    assert result_of(conn, job_id, timeout=30) == "yes"
    assert job(db, job_id)["claims"] == 1


def test_middleware_has_steps_before_and_after_a_handler_that_waits(db, conn, start):
    start()
    becomes(db, enqueue(conn, "stop.audited").id, "done")
    assert notes(db) == ["after", "before"]


@pytest.mark.parametrize("code", ["check_violation", "insufficient_privilege"])
def test_a_step_that_the_database_refuses_for_good_ends_its_job(db, conn, start, code):
    db.execute(
        f"create function refuse() returns trigger language plpgsql as $$ begin raise {code}; end $$;"
        "create trigger refuse before insert or update on supervisor.step "
        "for each row when (new.state = 'done') execute function refuse()"
    )
    start()
    job_id = enqueue(conn, "stop.refused").id
    becomes(db, job_id, "dead")
    assert "it has run, but the database refused to store it" in job(db, job_id)["last_error"]
    assert notes(db) == ["charge"]
