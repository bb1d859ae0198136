"""A Django project with Celery, as Celery's guide lays it out."""

import os
import subprocess
import sys

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.celery.django_project import FILES, SETTINGS
from tests.support.packages import with_celery_beat
from tests.support.service import ROOT


@pytest.mark.timeout(240)
def test_tasks_commit_with_atomic_and_the_rows_of_beat_fire(db, tmp_path):
    (tmp_path / "proj").mkdir()
    for name, text in {**FILES, "proj/settings.py": SETTINGS.format(**conninfo_to_dict(db.conninfo))}.items():
        (tmp_path / name).write_text(text)
    env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")}
    env |= {"DJANGO_SETTINGS_MODULE": "proj.settings", "PYTHONPATH": with_celery_beat(ROOT)}
    subprocess.run([sys.executable, "caller.py"], cwd=tmp_path, env=env, check=True)
    words = ["manage.py", "supervisor", "run", "--processes", "1", "--health-port", "off", "--run-dir", "run"]
    with subprocess.Popen([sys.executable, *words], cwd=tmp_path, env=env) as service:
        try:
            notes = [
                "SEEN",
                "after committed",
                "alert",
                "alert",
                "async",
                "committed",
                "replacement",
                "row",
                "survivor",
            ]
            db.wait_for('select array_agg(note order by note collate "C") from effects', notes, 90)
        finally:
            service.terminate()
    assert db.statuses() == {"done": 11}


VIEWS = """
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.urls import path
from proj.tasks import note

def login(request):
    note.delay("view")
    with transaction.atomic():
        note.delay("block in a view")
    transaction.on_commit(lambda: note.delay("on commit"))
    raise PermissionDenied

urlpatterns = [path("login", login)]
"""
VISITOR = """
import asyncio
from django.db import transaction
from django.test import AsyncClient, Client
from proj.tasks import note

assert Client().post("/login").status_code == asyncio.run(AsyncClient().post("/login")).status_code == 403
with transaction.atomic():
    note.delay("command")
    transaction.set_rollback(True)
"""
REQUESTS = """
INSTALLED_APPS.remove("django_celery_beat")
DATABASES["default"]["ATOMIC_REQUESTS"] = True
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "test", "proj.urls", ["testserver"]
"""


@pytest.fixture
def manage(db, tmp_path):
    """Runs a command in a project with ATOMIC_REQUESTS, and with further *settings*."""
    (tmp_path / "proj").mkdir()
    env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")}
    env |= {
        "DJANGO_SETTINGS_MODULE": "proj.settings",
        "PYTHONPATH": with_celery_beat(ROOT),
        "PYTHONDONTWRITEBYTECODE": "1",
    }

    def run(settings, *words, **variables):
        text = SETTINGS.format(**conninfo_to_dict(db.conninfo)) + REQUESTS + settings
        for name, content in {**FILES, "proj/urls.py": VIEWS, "proj/settings.py": text}.items():
            (tmp_path / name).write_text(content)
        done = subprocess.run(
            [sys.executable, *words], cwd=tmp_path, env=env | variables, capture_output=True, text=True, timeout=100
        )
        return done.returncode, done.stdout + done.stderr

    return run


def test_a_project_with_atomic_requests_must_choose(db, manage):
    code, said = manage("", "manage.py", "check")
    assert (code, "supervisor.E007" in said) == (1, True), said
    for words, expected in ((["check"], 4), (["run", "--processes", "1", "--health-port", "off"], 78)):
        without_app = 'INSTALLED_APPS.remove("supervisor.django")'
        code, said = manage(
            without_app, "-m", "supervisor", *words, "--celery", "proj.celery:app", SUPERVISOR_DATABASE_URL=db.conninfo
        )
        assert (code, "SUPERVISOR_CELERY_IN_REQUESTS" in said) == (expected, True), said
    assert manage("del CELERY_BROKER_TRANSPORT", "manage.py", "check")[0] == 0


@pytest.mark.parametrize(("choice", "sent"), [("immediately", ["view", "block in a view"] * 2), ("on_commit", None)])
def test_the_choice_decides_whether_the_tasks_of_a_failed_request_are_sent(db, manage, choice, sent):
    setting = f"SUPERVISOR_CELERY_IN_REQUESTS = {choice!r}"
    for words in (["check", "--fail-level", "WARNING"], ["shell", "-c", VISITOR]):
        code, said = manage(setting, "manage.py", *words)
        assert code == 0, said
    assert db.value("select array_agg(payload -> 'args' ->> 0 order by id) from supervisor.job") == sent


@pytest.mark.parametrize(("line", "expected"), [("", 0), ("broker_transport = 'supervisor.celery:Transport'", 4)])
def test_check_says_that_the_tasks_have_not_moved(manage, line, expected):
    code, said = manage(f"del CELERY_BROKER_TRANSPORT\n{line}", "manage.py", "supervisor", "check")
    assert (code, "CELERY_BROKER_TRANSPORT" in said) == (expected, True), said
