"""Django's connections in workers: they are counted, checked before they are used, and closed with their thread."""

import json
import time
from functools import partial

import pytest

from tests.doctor.conftest import setting, sound
from tests.support.django_projects import Project
from tests.support.jobs import enqueue, enqueue_all, job, wait_done
from tests.support.threads import SHARED
from tests.support.waiting import wait_until

__all__ = ["setting", "sound"]

OPEN = "select count(*) from pg_stat_activity where datname = current_database() and application_name = 'orm'"
FINISHED = "select count(*) from supervisor.jobs where status in ('done', 'dead')"
SYNC_TASK = "from supervisor.django import task\n@task\ndef mail(): ..."


@pytest.fixture
def start(service, tmp_path):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings", "RELEASE": str(tmp_path / "release")}
    worker = partial(service, handlers="tests.django.connection_handlers", processes=1)
    return lambda pool="", more_env=(), max_age="0", **settings: worker(
        env=dict(more_env, **env, ORM_POOL=pool, ORM_MAX_AGE=max_age), **settings
    )


def limit_connections(db, limit):
    db.execute(f'alter database "{db.name}" connection limit {limit}')


@pytest.mark.parametrize(
    ("settings", "tasks", "level", "text"),
    [
        ("", SYNC_TASK, "warning", "139 connections (17 of its own + 2 workers x 61 for DATABASES['default'])"),
        ('DATABASES["default"]["OPTIONS"]["pool"] = True', SYNC_TASK, "ok", "2 workers x 4 for the pool"),
        pytest.param(
            'DATABASES["default"]["OPTIONS"]["pool"] = {"max_size": 50}',
            SYNC_TASK,
            "warning",
            "117 connections",
            marks=pytest.mark.slow,
        ),
        pytest.param("", SYNC_TASK.replace("def", "async def"), "warning", "139 connections", marks=pytest.mark.slow),
        pytest.param(
            'DATABASES["copy"] = DATABASES["default"].copy()',
            SYNC_TASK,
            "warning",
            "261 connections",
            marks=pytest.mark.slow,
        ),
    ],
    ids=["threads", "pool", "large pool", "async", "two aliases"],
)
def test_the_doctor_counts_them_without_changing_its_exit_code(db, sound, tmp_path, settings, tasks, level, text):
    limit_connections(db, 90)
    project = Project(tmp_path, db)
    project.settings(f"SUPERVISOR_PROCESSES = 2\nSUPERVISOR_CONCURRENCY = 60\n{settings}")
    project.write("shop/tasks.py", tasks)

    report = json.loads(project.manage("supervisor", "doctor", "--json"))

    [finding] = [finding for finding in report["findings"] if "with Django" in finding["what"]]
    assert (finding["check"], finding["level"]) == ("connections", level)
    assert text in finding["what"]
    assert ("SUPERVISOR_CONCURRENCY" in finding["remedy"]) == (level == "warning")


def test_a_supervisor_warns_once_if_they_exceed_a_limit(db, start):
    limit_connections(db, 90)
    running = start(processes=2, concurrency=60)

    warning = running.wait_event("connections.short")
    running.wait_workers(2)
    running.stop()

    assert "139 connections" in warning["reason"]
    assert "OPTIONS['pool']" in warning["remedy"]
    assert running.events("connections.short") == [warning]


@pytest.mark.parametrize(("max_age", "connections"), [("0", 6), ("600", 1)])
@pytest.mark.parametrize("kind", ["c.async", "c.sync"])
def test_conn_max_age_decides_whether_the_next_job_gets_the_connection(db, start, kind, max_age, connections):
    enqueue(db, kind, count=6)

    start(max_age=max_age, concurrency=1)
    wait_done(db, 6)

    assert db.value("select count(distinct pid) from effects") == connections


@pytest.mark.parametrize("keeps", [{"max_age": "600"}, {"pool": "12"}], ids=["CONN_MAX_AGE", "pool"])
def test_connections_that_the_server_has_closed_are_replaced_before_a_job_uses_them(db, start, keeps):
    running = start(**keeps)
    for kind in ("c.wrong", "c.async", "c.sync", "c.step"):
        enqueue(db, kind, count=5)
    db.wait_for(FINISHED, 20)

    db.terminate_sessions("orm")
    db.wait_for(OPEN, 0)
    for kind in ("c.async", "c.sync", "c.step"):
        enqueue(db, kind, count=8)
    db.wait_for(FINISHED, 44)

    assert db.rows("select distinct kind from supervisor.jobs where status = 'dead'") == [("c.wrong",)]
    assert not running.events("connections.short")


def test_a_pooled_connection_that_breaks_before_the_first_query_of_a_running_job_is_replaced(db, start, tmp_path):
    enqueue(db, "c.sync")
    start(pool="2")
    wait_done(db, 1)
    enqueue(db, "c.late")
    wait_until((tmp_path / "release.waiting").exists)

    db.terminate_sessions("orm")
    db.wait_for(OPEN, 0)
    (tmp_path / "release").touch()
    db.wait_for(FINISHED, 2)

    assert db.statuses() == {"done": 2}


def test_200_tasks_see_no_state_of_another_and_get_no_worker_killed(db, start):
    ways = ("return", "raise", "return", "raise", "return", "raise", "return", "raise", "transaction", "time out")
    enqueue_all(
        db,
        [
            {
                "kind": f"tests.django.connection_handlers.{name}",
                "payload": {"args": [way], "kwargs": {}},
                "max_attempts": 1,
                "timeout": 1 if way == "time out" else 60,
            }
            for _ in range(10)
            for way in ways
            for name in ("spoil", "spoil_async")
        ],
    )

    running = start(kill_after_s=2)
    db.wait_for(FINISHED, 200, 120)

    assert db.rows("select note, count(*), count(distinct pid) from effects group by 1") == [("clean", 200, 200)]
    assert db.statuses() == {"done": 100, "dead": 100}
    assert db.value("select count(*) from supervisor.jobs where last_error like 'timeout:%%'") == 20
    db.wait_for(OPEN, 0)  # so no query is still running, and no lock is held
    assert not running.events("job.killed") + running.events("job.thread_stuck")
    assert len(running.events("worker.ready")) == 1


@pytest.mark.parametrize("kind", ["c.slow_step", "c.slow_branch", "c.slow_async_step", "c.slow_call", "c.slow_batch"])
def test_every_kind_of_timeout_ends_its_query_before_the_worker_is_replaced(db, start, kind):
    [slow] = enqueue(db, kind, max_attempts=1)

    running = start(kill_after_s=3)
    db.wait_for(FINISHED, 1)

    assert job(db, slow)["status"] == "dead"
    db.wait_for(OPEN, 0)
    assert not running.events("job.killed") + running.events("job.thread_stuck") + running.events("worker.spent")


@pytest.mark.parametrize("name", ["spoil", "spoil_async"])
def test_receivers_and_error_hooks_can_use_the_orm_after_a_query_has_timed_out(db, start, name):
    enqueue(db, f"tests.django.connection_handlers.{name}", {"args": ["time out"]}, max_attempts=1, timeout=1)

    start(more_env={"WITH_HOOKS": "1"}, kill_after_s=4)
    db.wait_for(FINISHED, 1)

    assert {note for (note,) in db.rows("select note from effects")} == {
        "clean",
        "builtins.TimeoutError",
        "TimeoutError",
    }


@pytest.mark.parametrize("kind", ["c.cache", "c.cache_async"])
def test_cache_backends_are_reused_but_never_shared(db, start, kind):
    enqueue(db, kind, count=30)

    start(concurrency=3)
    db.wait_for(FINISHED, 30)

    assert db.statuses() == {"done": 30}
    assert db.value("select count(distinct note) from effects") <= 3


@pytest.mark.parametrize(("pool", "allowed"), [("4", 90), ("", 24)], ids=["pool", "server"])
def test_the_default_number_of_slots_fits_the_connections(db, start, tmp_path, pool, allowed):
    limit_connections(db, allowed)
    enqueue(db, "c.sync", {"waits": True}, 30)
    running = start(pool=pool, processes=1 if pool else 3)
    slots = running.wait_event("slots.limited")["slots"]
    db.wait_for(f"select count(*) >= {slots} from effects", True)
    time.sleep(4)  # longer than the pool's timeout, and than the pause between two counts
    begun = db.value("select count(*) from effects")

    (tmp_path / "release").touch()
    db.wait_for(FINISHED, 30)

    assert begun == 3 if pool else begun < allowed - 5
    assert db.statuses() == {"done": 30}
    assert not running.events("connections.short")


def test_a_number_of_slots_that_the_user_has_set_is_kept(db, start):
    enqueue(db, "c.late", count=10)

    start(pool="2", concurrency=10)

    db.wait_for("select count(*) from supervisor.jobs where status = 'running'", 10)


def test_120_slots_of_short_steps_use_only_the_connections_of_the_shared_threads(db, start):
    limit_connections(db, 100)
    enqueue(db, "c.step", count=240)

    start(concurrency=120, max_age="600")
    wait_done(db, 240)

    assert db.value("select count(distinct pid) from effects") <= SHARED


def test_the_own_thread_of_a_step_closes_its_connection(db, start, tmp_path):
    enqueue(db, "c.step", {"waits": True}, SHARED + 5)
    start(concurrency=50, max_age="600")
    db.wait_for(OPEN, SHARED + 5)

    (tmp_path / "release").touch()
    wait_done(db, SHARED + 5)

    db.wait_for(OPEN, SHARED)


def test_shared_threads_return_their_connections_to_a_smaller_pool(db, start):
    enqueue(db, "c.step", count=10)

    start(pool="2")
    db.wait_for(FINISHED, 10)

    assert db.statuses() == {"done": 10}


def test_the_extra_thread_of_an_agents_tool_closes_its_connection(db, start, tmp_path):
    anyio_threads = 40
    enqueue(db, "c.agent", count=anyio_threads + 2)
    start(more_env={"WITH_AGENT": "1"}, concurrency=50)
    db.wait_for(OPEN, anyio_threads + 2, 90)

    (tmp_path / "release").touch()

    wait_done(db, anyio_threads + 2)
    db.wait_for(OPEN, anyio_threads)


@pytest.mark.parametrize(("kind", "shared"), [("c.step", SHARED), ("c.agent", 40)])
def test_extra_threads_leave_connections_free_if_the_start_finds_them_short(db, start, tmp_path, kind, shared):
    allowed = shared + SHARED + 50
    limit_connections(db, allowed)
    enqueue(db, kind, {"waits": True} if kind == "c.step" else {}, allowed + 10)
    running = start(more_env={"WITH_AGENT": "1"} if kind == "c.agent" else {}, concurrency=allowed + 10)
    running.wait_event("connections.short")
    db.wait_for(f"select ({OPEN}) > {shared}", True, 90)
    time.sleep(3)  # without a limit, each waiting call would get its thread in this time
    opened = db.value(OPEN)

    (tmp_path / "release").touch()
    db.wait_for(FINISHED, allowed + 10, 90)

    assert opened < allowed - 10
    assert db.statuses() == {"done": allowed + 10}


@pytest.mark.slow
def test_the_threads_that_finished_jobs_have_left_leave_connections_free(db, start, tmp_path):
    allowed = 4 * SHARED + 20
    limit_connections(db, allowed)
    enqueue(db, "c.give_up", count=20 * SHARED)

    start(concurrency=SHARED)
    wait_done(db, 20 * SHARED)
    opened = db.value(OPEN)
    (tmp_path / "release").touch()

    assert 2 * SHARED < opened <= allowed * 0.75
