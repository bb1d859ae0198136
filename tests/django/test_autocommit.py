"""A run that leaves Django's connection in a transaction, or without autocommit, costs later jobs no writes."""

import pytest

from tests.support.jobs import enqueue, enqueue_all, wait_done
from tests.support.waiting import wait_until

FINISHED = "select count(*) from supervisor.jobs where status in ('done', 'dead')"
WAYS = ("off", "raise", "atomic", "begin")


@pytest.fixture
def start(service):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}
    return lambda variables=(), **settings: service(
        handlers="tests.django.autocommit_handlers", processes=1, env={**env, **dict(variables)}, **settings
    )


@pytest.mark.parametrize(
    "kind", ["a.sync", "a.batch", "a.async", "a.to_thread", "a.step", "a.sync_step", "a.async_step", "a.threaded_step"]
)
def test_the_next_job_commits_its_writes_and_the_job_that_left_the_transaction_fails(db, start, kind):
    ids = enqueue_all(
        db,
        [
            {"kind": kind, "payload": payload, "max_attempts": 1, "ordering_key": "in turn", "on_dead": "next"}
            for how in WAYS
            for payload in ({"how": how}, {})
        ],
    )

    running = start(concurrency=1)
    db.wait_for(FINISHED, len(ids))
    running.stop()

    assert db.rows("select note, count(*) from effects group by 1") == [("written", len(WAYS))]
    assert db.rows("select status from supervisor.jobs order by id") == [("dead",), ("done",)] * len(WAYS)


def test_a_job_that_runs_beside_one_that_leaves_a_transaction_keeps_its_writes(db, start, tmp_path):
    running = start()
    holder = begin_to_hold(db, "a.hold", "atomic", tmp_path / "gate")

    [cause] = enqueue(db, "a.async", {"how": "atomic"}, max_attempts=1)
    assert "in a transaction" in running.wait_event("job.dead", job_id=cause)["error"]
    (tmp_path / "gate").touch()
    wait_done(db, 1)

    assert db.rows("select job_id, note from effects") == [(holder, "held")]


def test_an_async_job_that_restores_the_mode_itself_is_left_alone(db, start, tmp_path):
    enqueue(db, "a.tidy", {"started": str(tmp_path / "started"), "until": str(tmp_path / "go")})
    running = start()
    wait_until((tmp_path / "started").exists)
    enqueue(db, "a.async")
    wait_done(db, 1)

    (tmp_path / "go").touch()
    wait_done(db, 2)
    running.stop()

    assert db.rows("select note from effects order by 1") == [("uncommitted",), ("written",)]


@pytest.mark.parametrize("kind", ["a.sync", "a.async"])
def test_a_job_whose_open_transaction_has_only_read_is_done(db, start, kind):
    enqueue(db, kind, {"how": "read"}, max_attempts=1)

    start()
    db.wait_for(FINISHED, 1)

    assert db.statuses() == {"done": 1}


def test_a_middleware_or_receiver_may_turn_autocommit_off_and_commit_after_the_job(db, service):
    module = "tests.django.wrapped_handlers"
    for kind in (f"{module}.in_middleware", f"{module}.between_receivers"):
        enqueue(db, kind, {"args": [], "kwargs": {}}, max_attempts=1)
    enqueue(db, "batch_in_middleware", max_attempts=1)

    service(handlers=module, processes=1, env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"})
    db.wait_for(FINISHED, 3)

    assert db.statuses() == {"done": 3}
    assert db.rows("select note from effects order by 1") == [("batch",), ("receivers",), ("task",)]


def begin_to_hold(db, kind, how, gate):
    [job_id] = enqueue(db, kind, {"how": how, "gate": str(gate)})
    wait_until(gate.with_suffix(".in").exists)
    return job_id


@pytest.mark.parametrize("how", ["atomic", "off"])
@pytest.mark.parametrize("kind", ["a.hold", "a.hold_in_own_loop"])
def test_jobs_whose_transactions_overlap_and_end_properly_keep_their_writes(db, start, tmp_path, kind, how):
    running = start()
    first = begin_to_hold(db, kind, how, tmp_path / "first")
    second = begin_to_hold(db, kind, how, tmp_path / "second")

    for done, gate in enumerate(("first", "second"), 1):
        (tmp_path / gate).touch()
        wait_done(db, done)
    running.stop()

    assert db.effects("held") == {first: 1, second: 1}


def test_a_transaction_from_a_handlers_own_event_loop_is_not_charged_to_another_job(db, start, tmp_path):
    running = start()
    holder = begin_to_hold(db, "a.hold_in_own_loop", "atomic", tmp_path / "gate")
    for done in (1, 2):  # the second call would follow a reset
        enqueue(db, "a.async")
        wait_done(db, done)

    (tmp_path / "gate").touch()
    wait_done(db, 3)
    running.stop()

    assert db.effects("held") == {holder: 1}


def test_a_background_task_may_use_the_orm_after_its_job_has_ended(db, start, tmp_path):
    [holder] = enqueue(db, "a.background", {"how": "atomic", "gate": str(tmp_path / "gate")})
    running = start()
    wait_done(db, 1)
    (tmp_path / "gate.begin").touch()
    wait_until((tmp_path / "gate.in").exists)
    enqueue(db, "a.async")
    wait_done(db, 2)

    (tmp_path / "gate").touch()
    db.wait_for("select count(*) from effects", 2)
    running.stop()

    assert db.effects("held") == {holder: 1}


def test_a_connection_that_the_project_opens_without_autocommit_is_left_alone(db, start):
    enqueue_all(db, [{"kind": "a.commit", "payload": {}}] * 3)

    running = start({"OPENS_WITHOUT_AUTOCOMMIT": "1"}, concurrency=1)
    wait_done(db, 3)
    running.stop()

    assert len(db.effects("committed")) == 3


def test_the_loop_of_a_worker_with_django_has_uvloops_own_class(db, start):
    enqueue(db, "a.loop", max_attempts=1)

    start()
    db.wait_for(FINISHED, 1)

    assert db.rows("select status from supervisor.jobs") == [("done",)]
