"""Django's connections in workers: they are counted, checked before they are used, and closed with their thread."""

import json
import time
from functools import partial

import pytest

from tests.django.test_projects import Project
from tests.doctor.conftest import setting, sound
from tests.support.jobs import enqueue, wait_done
from tests.support.threads import SHARED

__all__ = ["setting", "sound"]

OPEN = "select count(*) from pg_stat_activity where datname = current_database() and application_name = 'orm'"
FINISHED = "select count(*) from supervisor.jobs where status in ('done', 'dead')"
SYNC_TASK = "from supervisor.django import task\n@task\ndef mail(): ..."


@pytest.fixture
def start(service, tmp_path):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings", "RELEASE": str(tmp_path / "release")}
    worker = partial(service, handlers="tests.django.connection_handlers", processes=1)
    return lambda pool="", more_env=(), **settings: worker(env=dict(more_env, **env, ORM_POOL=pool), **settings)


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
        pytest.param("", SYNC_TASK.replace("def", "async def"), "ok", "19 connections", marks=pytest.mark.slow),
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


def test_async_jobs_keep_a_working_connection_and_replace_a_closed_one(db, start):
    enqueue(db, "c.long")  # the worker is never idle
    running = start()
    db.wait_for("select count(*) from effects", 1)
    for count, kind in enumerate(("c.wrong", "c.async", "c.step"), 1):
        enqueue(db, kind)
        db.wait_for(FINISHED, count)
    assert db.value("select count(distinct pid) from effects where note in ('long', 'async')") == 1

    db.terminate_sessions("orm")
    db.wait_for(OPEN, 0)
    enqueue(db, "c.async", count=8)
    enqueue(db, "c.step", count=8)
    db.wait_for(FINISHED, 19)

    assert db.rows("select kind from supervisor.jobs where status = 'dead'") == [("c.wrong",)]
    assert not running.events("connections.short")


def test_120_slots_of_short_steps_use_only_the_connections_of_the_shared_threads(db, start):
    limit_connections(db, 100)
    enqueue(db, "c.step", count=240)

    start(concurrency=120)
    wait_done(db, 240)

    assert db.value("select count(distinct pid) from effects") <= SHARED


def test_the_own_thread_of_a_step_closes_its_connection(db, start, tmp_path):
    enqueue(db, "c.step", {"waits": True}, SHARED + 5)
    start(concurrency=50)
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
