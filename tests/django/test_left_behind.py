"""The processes that a task starts can use Django, and what its threads leave in Django's pool harms no later task."""

import pytest

from tests.support.django_projects import Project

POOL = 'DATABASES["default"]["OPTIONS"]["pool"] = {"min_size": 2, "timeout": 10}\n'
CELERY = 'CELERY_BROKER_TRANSPORT = "supervisor.celery:Transport"\n'
APP = """
from celery import Celery
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
import multiprocessing, os, threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from celery import shared_task
from django.conf import settings
from django.db import connection, connections, models
from supervisor.django import task

class Item(models.Model):  # fails unless Django is set up
    class Meta:
        managed = False

def one(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]

def look(nested=False):
    if nested:
        with ProcessPoolExecutor(1) as pool:
            return pool.submit(look).result()
    return one("select 1"), getattr(settings, "SHOP", None), connection.pool

@task(max_attempts=1)
def in_processes(method, shop=None):
    context = multiprocessing.get_context(method)
    with ProcessPoolExecutor(1, context) as pool:
        assert list(pool.map(look, [False, True])) == [(1, shop, None)] * 2
    (process := context.Process(target=look)).start()
    process.join()
    assert process.exitcode == 0

@task(max_attempts=1)
def without_django():
    os.environ["BREAK_SETUP"] = "1"
    with ProcessPoolExecutor(1) as pool:
        assert pool.submit(abs, -1).result() == 1

executors = []

def use_thread(how):
    executors.append(executor := ThreadPoolExecutor(1))
    executor.submit(spoil if how == "spoil" else lambda: one("select 1")).result()
    if how == "transaction":
        executor.submit(connection_begin).result()
    if how != "stays":
        executor.shutdown()
        assert connection.pool.max_size == 2

def connection_begin():
    connection.cursor().execute("begin; select pg_advisory_xact_lock(5)")

def spoil():
    assert "tenant" not in one("show search_path")
    one("select set_config('search_path', 'tenant', false)")

@task(max_attempts=1)
def django_thread(how):
    use_thread(how)

@shared_task
def celery_thread(how):
    use_thread(how)

@shared_task
def celery_spoil():
    spoil()

@shared_task
def celery_other_database():
    connections["other"].ensure_connection()
"""


@pytest.fixture
def project(db, tmp_path):
    project = Project(tmp_path, db)
    project.settings(POOL + CELERY)
    project.write("shop/__init__.py", APP)
    project.write("shop/tasks.py", TASKS)
    return project


def run(db, project, call, count=1):
    project.shell(f"from shop.tasks import *\nfor _ in range({count}): {call}")
    log = project.run("--concurrency=1")
    assert db.statuses() == {"done": count}, log
    return log


@pytest.mark.parametrize("method", ["forkserver", pytest.param("spawn", marks=pytest.mark.slow)])
def test_processes_and_their_own_processes_can_use_models(db, project, method):
    run(db, project, f"in_processes.enqueue({method!r})")


@pytest.mark.slow
def test_processes_get_the_settings_that_the_launcher_has_changed(db, project):
    project.write(
        "shop/management/commands/launch.py",
        "from django.conf import settings\n"
        "from supervisor.django.management.commands.supervisor import Command\n"
        "settings.SHOP = 'launched'\n",
    )
    project.shell("from shop.tasks import *\nin_processes.enqueue('forkserver', 'launched')")

    log = project.manage("launch", "run", "--processes=1", "--health-port=off", "--until-idle=0.5s")

    assert db.statuses() == {"done": 1}, log


@pytest.mark.slow
def test_a_process_that_needs_no_django_runs_although_the_setup_fails(db, project):
    project.write("shop/models.py", "import os\nassert 'BREAK_SETUP' not in os.environ")

    assert "django.not_set_up" in run(db, project, "without_django.enqueue()")


@pytest.mark.parametrize("send", ["django_thread.enqueue", "celery_thread.delay"])
@pytest.mark.parametrize(
    "how", ["ends", *(pytest.param(how, marks=pytest.mark.slow) for how in ("transaction", "stays"))]
)
def test_the_threads_of_earlier_tasks_do_not_empty_the_pool(db, project, send, how):
    run(db, project, f"{send}({how!r})", 5)


@pytest.mark.parametrize("call", ["celery_spoil.delay()", "celery_thread.delay('spoil')"])
def test_a_celery_task_leaves_no_session_state_in_the_pool(db, project, call):
    assert "discarding closed" not in run(db, project, call, 5)


def test_a_celery_task_can_use_a_backend_with_another_kind_of_pool(db, project):
    project.write(
        "shop/base.py",
        "from django.db.backends.sqlite3 import base\nclass DatabaseWrapper(base.DatabaseWrapper): pool = object()",
    )
    project.settings(CELERY + 'DATABASES["other"] = {"ENGINE": "shop", "NAME": "other.db"}')

    run(db, project, "celery_other_database.delay()")
