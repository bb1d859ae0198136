"""A project whose tasks cannot run, or cannot be enqueued yet, is told the remedy that fits a Django project."""

import pytest

from supervisor import enqueue
from supervisor.core.runtime.exit_codes import CONFIG
from tests.support.django_projects import Project

TASK = "from supervisor.django import task\n\n@task\ndef receipt(): ...\n"
HANDLER = "from supervisor import handler\n\n@handler('report')\ndef report() -> None: ...\n"
PUT_FIRST = "put supervisor.django.handlers first in SUPERVISOR_HANDLERS"
CALL = {"args": [], "kwargs": {}}
EARLY_MIGRATION = """
from django.db import migrations
from shop.tasks import receipt

class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [migrations.RunPython(lambda *_: receipt.enqueue())]
"""


@pytest.fixture
def project(tmp_path, db):
    project = Project(tmp_path, db)
    project.write("shop/tasks.py", TASK)
    project.write("reports.py", HANDLER)
    return project


def warnings_in(log):
    return [line for line in log.splitlines() if "tasks.unserved" in line]


def last_error(db):
    return db.value("select last_error from supervisor.jobs")


def test_the_start_warns_once_if_the_handlers_leave_out_the_tasks(project, db):
    with db.connect() as conn:
        enqueue(conn, "shop.tasks.receipt", CALL)

    [warning] = warnings_in(project.run("--processes=2", SUPERVISOR_HANDLERS="reports"))

    assert PUT_FIRST in warning
    assert PUT_FIRST in last_error(db)


def test_a_module_that_imports_models_is_told_the_order_that_works(project, db):
    project.write("shop/tasks.py", f"from django.contrib.auth.models import User\n{TASK}")
    with db.connect() as conn:
        enqueue(conn, "shop.tasks.receipt", CALL)

    log = project.manage("supervisor", "run", "--health-port=off", "--handlers=shop.tasks", code=CONFIG)
    assert (PUT_FIRST in log, "fix the module" in log) == (True, False)

    project.run("--handlers=supervisor.django.handlers,shop.tasks")
    assert db.statuses() == {"done": 1}


@pytest.mark.parametrize(
    ("file", "source"),
    [("reports.py", f"import supervisor.django.handlers\n{HANDLER}"), ("shop/tasks.py", "")],
    ids=["served indirectly", "no tasks"],
)
def test_the_start_does_not_warn_if_no_task_is_left_out(project, file, source):
    project.write(file, source)
    assert warnings_in(project.run("--handlers=reports")) == []


def test_a_task_that_is_newer_than_its_worker_asks_for_a_deploy(project, db):
    with db.connect() as conn:
        enqueue(conn, "shop.tasks.of_tomorrow", CALL)

    assert warnings_in(project.run()) == []

    assert ("deploy the workers" in last_error(db), "SUPERVISOR_HANDLERS" in last_error(db)) == (True, False)


def test_a_migration_that_enqueues_too_early_is_told_its_dependency(tmp_path, blank_db):
    project, dependency = Project(tmp_path, blank_db), '("supervisor", "0001_initial")'
    project.write("shop/tasks.py", TASK)
    project.write("shop/migrations/__init__.py", "")
    project.write("shop/migrations/0001_initial.py", EARLY_MIGRATION.format(dependencies="[]"))
    assert dependency in project.manage("migrate", "shop", code=1).splitlines()[-1]

    project.write("shop/migrations/0001_initial.py", EARLY_MIGRATION.format(dependencies=f"[{dependency}]"))
    project.manage("migrate", "shop")
    assert blank_db.statuses() == {"queued": 1}
