"""The two ways to develop without a PostgreSQL of one's own."""

from supervisor.core.db.embedded.installation import find_programs
from tests.support.django_projects import TASKS, Project

TASK = """
from supervisor.django import task

@task(tags=["to:{to}"], progress_timeout=60)
def greet(to):
    print("hello " + to)
"""
CORRECTED = """
from django.db import connection
from shop.tasks import greet
import supervisor.django.handlers
from supervisor import correct_job, errors, get_job
job = int(greet.enqueue("an").id.partition("-")[0])
print(get_job(connection, job).tags)
try:
    correct_job(connection, job, {"args": ["ann", "bo"]})
except errors.InvalidJob as error:
    print(error)
correct_job(connection, job, {"to": "bo"})
"""


def test_a_project_runs_on_the_embedded_server(db, tmp_path, open_dir):
    project = Project(tmp_path, db)
    project.write("shop/tasks.py", TASK)
    project.settings(f"""
import pathlib, supervisor.core.db.embedded.server
supervisor.core.db.embedded.server.state_root = lambda: pathlib.Path({str(open_dir)!r})
from supervisor.django import embedded_database
DATABASES = {{"default": embedded_database({str(tmp_path)!r})}}
""")
    project.manage("migrate", "supervisor")
    said = project.shell(CORRECTED)
    assert "'to:an'" in said
    assert "too many positional arguments" in said
    assert "embedded_postgres.st" not in said
    assert "checked" not in project.manage("supervisor", "jobs", "correct", "1", '{"to": "ann"}')
    assert "hello ann" in project.run()
    assert (open_dir / "pg18/cluster/PG_VERSION").exists()
    assert not (open_dir / "pg18/cluster/postmaster.pid").exists()


def test_a_project_stays_on_sqlite_with_the_immediate_backend(db, tmp_path):
    project = Project(tmp_path, db)
    project.write("shop/tasks.py", TASK)
    project.settings(f"""
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}}}
TASKS = {{"default": {{"BACKEND": "{TASKS}.backends.immediate.ImmediateBackend"}}}}
SILENCED_SYSTEM_CHECKS = ["supervisor.E001"]
""")
    project.manage("migrate")
    assert "hello ann" in project.shell("from shop.tasks import greet; greet.enqueue('ann')")


def test_the_embedded_server_has_the_extensions_that_the_manual_names():
    assert {one.stem for one in find_programs(18, None).parent.rglob("*.control")} == {"plpgsql", "vector"}


DEBUGGED = """
import logging
from supervisor.django import task

@task
def stop():
    logging.getLogger("django.tasks").info("a line of Django")
    breakpoint()
    return 1
"""


def test_the_log_of_a_new_project_has_each_line_once_and_explains_a_breakpoint(db, tmp_path, open_dir):
    project = Project(tmp_path, db)
    project.write("shop/tasks.py", DEBUGGED)
    project.settings(f"""
import pathlib, supervisor.core.db.embedded.server
supervisor.core.db.embedded.server.state_root = lambda: pathlib.Path({str(open_dir)!r})
from supervisor.django import embedded_database
DEBUG, LOGGING, DATABASES = True, {{}}, {{"default": embedded_database({str(tmp_path)!r})}}
""")
    project.manage("migrate", "supervisor")
    project.shell("from shop.tasks import stop; stop.enqueue()")
    log = project.run(PYTHONBREAKPOINT="")
    assert (log.count("a line of Django"), "supervisor try" in log, "not_shared" in log) == (1, True, False), log
