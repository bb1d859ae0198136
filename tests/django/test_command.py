"""`manage.py supervisor`: the service with the project's tasks and database, and the other commands."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest
from django.db import connection

from supervisor.django.models import Schedule
from supervisor.schedules import run_schedule
from tests.support.database import Database
from tests.support.django_projects import MANAGE
from tests.support.project.tasks import add, sync_stock
from tests.support.service import ROOT
from tests.support.terminal import CTRL_C, Terminal
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_the_service_runs_the_tasks_of_the_project(site: Any, db: Database, tmp_path: Path) -> None:
    program = tmp_path / "manage.py"  # not in the directory where it is called
    program.write_text(MANAGE)
    words = [sys.executable, str(program), "supervisor", "--settings=tests.support.project.settings"]
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PG", "PYTHON"))}
    env = {**kept, "PYTHONPATH": str(ROOT), "EFFECTS_DATABASE_URL": db.conninfo}

    def call(*more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*words, *more], cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60)

    result = add.enqueue(40, 2)
    service = subprocess.Popen(
        [*words, "run", "--processes=1", "--health-port=off", f"--run-dir={tmp_path}"],
        cwd=tmp_path, env=env, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    try:
        has_worker = "select exists (select from supervisor.session)"
        wait_until(lambda: db.value(has_worker) or service.poll() is not None, 60, "a worker has started")
        wait_until(lambda: add.get_result(result.id).is_finished or service.poll() is not None, 30, "the task has run")
        result.refresh()
        assert result.return_value == 42

        wait_until(Schedule.objects.exists, 20, "the service has stored its schedule")
        entry = Schedule.objects.get()
        assert (entry.name, entry.cron) == ("tests.support.project.tasks.sync_stock", "0 3 * * *")
        added = str(run_schedule(connection, entry.name).id)
        wait_until(lambda: sync_stock.get_result(added).is_finished, 20, "the schedule's job has run")
        assert sync_stock.get_result(added).return_value == "all"

        checked = call("doctor", "--json")
        assert "cannot be imported" not in checked.stdout, checked.stdout
        wrong = call("jobs", "shwo")
        assert (wrong.returncode, "manage.py supervisor jobs --help" in wrong.stderr) == (2, True), wrong.stderr
    finally:
        service.send_signal(signal.SIGTERM)
        _, log = service.communicate(timeout=40)
    assert service.returncode == 0, log
    assert connection.settings_dict["PASSWORD"] not in log


def test_a_file_of_variables_reaches_settings_py_and_wins_over_its_defaults(db: Database, tmp_path: Path) -> None:
    (tmp_path / "manage.py").write_text(MANAGE)
    (tmp_path / "own.py").write_text("from tests.support.project.settings import *\nSUPERVISOR_SCHEMA = 'other'\n")
    (tmp_path / ".env").write_text(f"EFFECTS_DATABASE_URL='{db.conninfo}'\nSUPERVISOR_SCHEMA=supervisor\n")
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "EFFECTS_"))}
    db.execute("insert into supervisor.job (kind) values ('of.this.database')")

    done = subprocess.run(
        [sys.executable, "manage.py", "supervisor", "--settings=own", "jobs", "list", "--env-file", ".env"],
        cwd=tmp_path, env={**env, "PYTHONPATH": str(ROOT)}, capture_output=True, text=True, timeout=60,
    )  # fmt: skip

    assert (done.returncode, done.stderr) == (0, "")
    assert "of.this.database" in done.stdout


TRIED: Final = """
import asyncio
from concurrent.futures import ThreadPoolExecutor
from django.contrib.contenttypes.models import ContentType
from django.db import close_old_connections, connection, transaction
from supervisor.django import task
import supervisor.django.handlers

@task
def twice():
    for _ in range(2):
        ContentType.objects.create(app_label="task", model="twice")

@task(takes_context=True)
def in_step(context):
    context.job.step("twice", twice.func)

EARLY = ThreadPoolExecutor(1)
EARLY.submit(ContentType.objects.count).result()

@task
async def in_threads():
    EARLY.submit(ContentType.objects.create, app_label="task", model="early").exception()
    print("read", await asyncio.to_thread(ContentType.objects.filter(app_label="task").count))
    write = asyncio.to_thread(ContentType.objects.create, app_label="task", model="thread")
    await asyncio.gather(write, return_exceptions=True)

@task
def tidy():
    ContentType.objects.create(app_label="task", model="tidy")
    close_old_connections()
    connection.close()
    transaction.on_commit(lambda: 1 / 0)

@task
async def hang():
    await ContentType.objects.acreate(app_label="task", model="hang")
    print("hanging")
    await asyncio.sleep(600)
"""


def test_a_task_is_tried_in_one_transaction_with_the_orm(site: Any, db: Database, tmp_path: Path) -> None:
    (tmp_path / "manage.py").write_text(MANAGE)
    (tmp_path / "tried.py").write_text(TRIED)
    env = {"EFFECTS_DATABASE_URL": db.conninfo, "DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}
    create = ("tests.support.project.tasks.create", '{"args": ["made"]}')

    def tried(*words: str, until: str = "") -> tuple[int, str, list[Any]]:
        with Terminal(["try", *words], tmp_path, env, program=("manage.py", "supervisor")) as terminal:
            if until:
                terminal.shows(until)
                terminal.type(CTRL_C)
            code = terminal.ends()
            return code, terminal.text, db.rows("select model from django_content_type where app_label = 'task'")

    assert tried(*create)[::2] == (0, [])
    for kind in ("tried.twice", "tried.in_step"):
        code, text, rows = tried(kind, "--handlers=tried", "--commit")
        assert (code, rows, ", in twice\n" in text, "dead): IntegrityError" in text) == (1, [], True, True), text
    code, text, rows = tried("tried.hang", "--handlers=tried", "--commit", until="hanging")
    assert (code, rows, ", in hang\n" in text) == (130, [], True), text
    code, text, rows = tried("tried.in_threads", "--handlers=tried")
    assert (code, rows, "read 0" in text, "another thread or process was refused" in text) == (1, [], True, True), text
    assert tried(*create, "--commit")[::2] == (0, [("made",)])
    code, text, rows = tried("tried.tidy", "--handlers=tried", "--commit")
    assert (code, sorted(rows)) == (1, [("made",), ("tidy",)]), text
    assert "no later one ran: ZeroDivisionError: division by zero\nsupervisor: committed as job" in text
