"""Development with `manage.py supervisor`: edited templates take effect, and suggested commands can be pasted."""

import os
import subprocess
import sys

import pytest

from supervisor import enqueue
from supervisor.core.runtime.suggestions import PROGRAM_VARIABLE, as_typed
from tests.support.django_projects import MANAGE, Project
from tests.support.service import ROOT
from tests.support.waiting import wait_until

RENDERING = """
from django.template.loader import render_to_string
from supervisor.django import task

@task
def welcome():
    return render_to_string("mail/welcome.txt")
"""


@pytest.fixture
def project(db, tmp_path):
    return Project(tmp_path, db)


@pytest.fixture
def manage(project, db, tmp_path):
    project.write("manage.py", MANAGE)
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PG"))}
    env |= {"PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "settings", "EFFECTS_DATABASE_URL": db.conninfo}
    command = [sys.executable, "manage.py", "supervisor"]
    return lambda *words, **options: subprocess.Popen([*command, *words], cwd=tmp_path, env=env, text=True, **options)


def test_reload_picks_up_an_edited_template(project, manage, db, tmp_path):
    project.write("shop/tasks.py", RENDERING)
    project.write("shop/templates/mail/welcome.txt", "old")
    conn = db.connect()

    def rendered():
        return enqueue(conn, "shop.tasks.welcome").result(conn, timeout=60)

    with manage("run", "--reload", "--processes=1", "--health-port=off", f"--run-dir={tmp_path}") as service:
        try:
            assert rendered() == "old"
            project.write("shop/templates/mail/welcome.txt", "edited")
            wait_until(lambda: rendered() == "edited", 60, "a job renders the edited template")
        finally:
            service.terminate()


@pytest.mark.parametrize(("command", "hint"), [("status", "run"), ("jobs retry", "jobs retry 42")])
def test_a_hint_names_manage_py(manage, command, hint):
    said, _ = manage(*command.split(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT).communicate(timeout=60)
    assert f"`manage.py supervisor {hint}`" in said


def test_only_commands_are_rewritten(monkeypatch):
    monkeypatch.setenv(PROGRAM_VARIABLE, "manage.py supervisor")
    prose = "no supervisor runs: let a supervisor run it with pg-supervisor doctor, or `manage.py supervisor status`"
    assert as_typed(f"{prose}: supervisor jobs show 7") == f"{prose}: manage.py supervisor jobs show 7"
