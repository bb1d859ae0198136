"""Each async job has its own thread for `sync_to_async`, so a slow call delays no other job."""

import pytest

from tests.support.jobs import enqueue, job, wait_done

DOUBLE = "tests.django.thread_handlers.double"
HANG = "tests.django.thread_handlers.hang_as_task"
STATUS = "select status from supervisor.jobs where id = {}"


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


@pytest.mark.parametrize("kind", ["d.hang", "d.hang_batch", "d.hang_wrapped", HANG])
def test_a_call_that_outlasts_kill_after_gets_the_worker_recycled_instead_of_killed(db, start, release, kind):
    running = start(kill_after_s=1)
    hung = occupy(db, kind, timeout=1, max_attempts=1)

    running.wait_event("job.thread_stuck")
    db.wait_for(STATUS.format(hung), "dead")

    assert job(db, hung)["last_error"].startswith("timeout:")
    assert not running.events("job.killed")


def test_a_call_that_returns_before_the_kill_keeps_its_job_running_and_costs_no_worker(db, start, release):
    running = start(kill_after_s=600)
    slow = occupy(db, timeout=0.5)
    [later] = enqueue(db, "d.sleep", timeout=1)
    db.wait_for(STATUS.format(later), "dead")
    assert job(db, slow)["status"] == "running"

    release()
    db.wait_for(STATUS.format(slow), "dead")

    assert job(db, slow)["last_error"].startswith("timeout:")
    assert not running.events("job.killed") + running.events("worker.spent")


@pytest.mark.parametrize(("extra", "kind"), [("receiver", DOUBLE), ("middleware", "d.query")])
def test_receivers_and_middleware_do_not_wait_for_the_call_of_another_job(db, start, release, extra, kind):
    start(extra)
    occupy(db)

    enqueue(db, kind, max_attempts=1)
    wait_done(db, 1)

    assert db.effects(extra)


def test_no_job_gets_the_thread_of_an_abandoned_call(db, start, release):
    start()
    occupy(db, "d.abandon")
    wait_done(db, 1)

    enqueue(db, "d.query", count=3)

    wait_done(db, 4)


def test_threads_are_reused(db, start):
    enqueue(db, "d.thread", count=20)

    start(concurrency=2)
    wait_done(db, 20)

    assert db.value("select count(distinct note) from effects") <= 2


def test_an_event_loop_inside_a_call_gets_an_error_instead_of_a_deadlock(db, start):
    [nested] = enqueue(db, "d.nested", max_attempts=1)

    start()
    db.wait_for(STATUS.format(nested), "dead")

    assert "use async_to_sync" in job(db, nested)["last_error"]


def test_the_signals_of_an_async_task_do_not_wait_for_another_job(db, start, release):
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


def test_receivers_may_keep_a_transaction_open_around_a_task(db, start):
    for kind in (DOUBLE, "tests.django.thread_handlers.do_nothing"):
        enqueue(db, kind, max_attempts=1)

    start("transaction")
    db.wait_for("select count(*) from supervisor.jobs where status in ('done', 'dead')", 2)

    assert (db.statuses(), db.effects("between the signals")) == ({"done": 2}, {0: 2})


def test_the_error_of_a_receiver_is_logged_and_does_not_change_how_its_task_ends(db, start):
    [good] = enqueue(db, DOUBLE, max_attempts=1)
    running = start("failing receiver", log_level="debug")
    [bad] = enqueue(db, DOUBLE, {"args": [0]}, max_attempts=1)

    running.wait_event("job.done", job_id=good)

    assert "metrics" not in running.wait_event("job.dead", job_id=bad)["error"]
    assert any("'metrics'" in str(line) for line in running.log if line["level"] == "error")
