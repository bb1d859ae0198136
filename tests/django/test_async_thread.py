"""A job that occupies Django's one thread for async code is supervised, and delays only the jobs that need it."""

import pytest

from tests.support.jobs import enqueue, job, wait_done

DOUBLE = "tests.django.thread_handlers.double"
STATUS = "select status from supervisor.jobs where id = {}"
INTERRUPTED = 'select errors @> \'[{{"event": "interrupted"}}]\' from supervisor.jobs where id = {}'


@pytest.fixture
def release(tmp_path):
    yield (file := tmp_path / "release").touch
    file.touch()


@pytest.fixture
def start(service, tmp_path):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings", "RELEASE": str(tmp_path / "release")}
    return lambda extra="", **settings: service(
        handlers="tests.django.thread_handlers", processes=1, env={**env, "EXTRA": extra}, **settings
    )


def occupy(db, kind="d.hang", **options):
    [job_id] = enqueue(db, kind, **options)
    db.wait_for("select count(*) from effects where note = 'waiting'", 1)
    return job_id


@pytest.mark.parametrize("kind", ["d.hang", "d.hang_batch", "d.hang_wrapped"])
def test_a_timed_out_job_that_keeps_the_thread_is_killed_and_its_neighbour_is_not_charged(db, start, release, kind):
    running = start(kill_after_s=1)
    hung = occupy(db, kind, timeout=1)
    [healthy] = enqueue(db, "d.query")

    running.wait_event("job.killed", job_id=hung)
    wait_done(db, 1)

    assert job(db, hung)["last_error"].startswith("timeout: did not stop in time")
    assert job(db, healthy)["attempts"] == 1


def test_a_call_that_returns_before_the_kill_keeps_its_job_running_and_costs_no_worker(db, start, release):
    running = start(kill_after_s=600)
    slow = occupy(db, timeout=0.5)
    [waiting] = enqueue(db, "d.query", timeout=1)
    db.wait_for(STATUS.format(waiting), "dead")  # its function had begun
    assert job(db, slow)["status"] == "running"

    release()
    db.wait_for(STATUS.format(slow), "dead")

    assert all(job(db, job_id)["last_error"].startswith("timeout:") for job_id in (slow, waiting))
    assert not running.events("job.killed") + running.events("worker.spent")


@pytest.mark.parametrize(("extra", "kind"), [("receiver", DOUBLE), ("middleware", "d.query")])
def test_a_job_that_times_out_before_its_function_has_begun_is_not_charged(db, start, release, extra, kind):
    running = start(extra)
    occupy(db)
    [waiting] = enqueue(db, kind, timeout=1, max_attempts=1)
    db.wait_for(INTERRUPTED.format(waiting), True)

    release()
    wait_done(db, 2)

    assert job(db, waiting)["attempts"] == 1
    assert db.effects(extra)
    assert not running.events("job.killed")


def test_a_job_that_must_not_be_repeated_does_not_put_off_the_kill_before_it_has_begun(db, start, release):
    running = start("receiver", kill_after_s=1)
    hung = occupy(db, timeout=2)
    [once] = enqueue(db, "tests.django.thread_handlers.at_most_once", max_attempts=1, max_crashes=0)

    running.wait_event("job.killed", job_id=hung)

    db.wait_for(STATUS.format(once), "done")


def test_a_timeout_behind_an_abandoned_call_names_its_job_and_interrupts_no_other(db, start, release):
    running = start()
    abandoning = occupy(db, "d.abandon")
    wait_done(db, 1)
    for waiting in enqueue(db, "d.query", timeout=0.5) + enqueue(db, "d.query", timeout=1):
        db.wait_for(STATUS.format(waiting), "dead")

    release()
    enqueue(db, "d.query")
    wait_done(db, 2)
    running.stop()

    assert [event["job_id"] for event in running.events("job.left_call")] == [abandoning]
    assert not running.events("worker.spent")


def test_an_async_task_that_needs_no_thread_does_not_wait_for_it(db, start, release):
    running = start()
    occupy(db)

    [good], [bad] = enqueue(db, DOUBLE), enqueue(db, DOUBLE, {"args": [0]}, max_attempts=1)
    db.wait_for(STATUS.format(good), "done")
    db.wait_for(STATUS.format(bad), "dead")
    release()
    running.stop()

    for job_id, states in ((good, ("RUNNING", "SUCCESSFUL")), (bad, ("RUNNING", "FAILED"))):
        assert all(running.events(f"Task id={job_id} path={DOUBLE} state={state}") for state in states)
    assert running.stdout().count("async receiver True") == 2


@pytest.mark.parametrize("extra", ["log", "subclass", "formatter", "filter", "logger filter"])
def test_the_projects_code_in_djangos_log_may_use_the_orm(db, start, extra):
    enqueue(db, DOUBLE, max_attempts=1)

    start(extra)
    wait_done(db, 1)

    assert db.effects("logged")[0] >= 2


def test_the_log_says_if_only_a_receiver_has_failed(db, start):
    [good] = enqueue(db, DOUBLE, max_attempts=1)
    running = start("failing receiver", log_level="debug")
    [bad] = enqueue(db, DOUBLE, {"args": [0]}, max_attempts=1)

    line = running.wait_event("job.dead", job_id=good)

    assert (line["error"], line["note"][:29]) == ("KeyError: 'metrics'", "The task itself had succeeded")
    assert "note" not in running.wait_event("job.dead", job_id=bad)
