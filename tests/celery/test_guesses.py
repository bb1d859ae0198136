"""A guess about a Django project never stops it, and fails the check if it leaves tasks or schedules unserved."""

import json
import os
import subprocess
import sys

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.celery.django_project import FILES, SETTINGS
from tests.support.packages import with_celery_beat
from tests.support.service import ROOT

APPLICATION = """
from celery import Celery
app = Celery("proj")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
NOT_MOVED = "CELERY_BROKER_TRANSPORT, CELERY_BROKER_URL = None, 'memory://'\n"
CLIENT = "import celery\nclient = celery.Celery('billing', {})\n"
READS = "client.config_from_object({!r}, namespace='CELERY')\n"
UNMOVED_APPLICATION = "app = celery.Celery('proj', broker='memory://')"
NAMESAKES = """
import celery, supervisor
@celery.shared_task(name="mail")
def old(): pass
@supervisor.handler("mail")
def new(): pass
"""
SCHEDULES = """
from celery import schedules
class Own(schedules.BaseSchedule): pass
class Conditional(schedules.schedule): pass
INSTALLED_APPS.append("django_celery_beat")
each = dict(own=Own(), conditional=Conditional(5), plain=5, daily=schedules.crontab(0, 0))
CELERY_BEAT_SCHEDULE = {name: {"task": "t", "schedule": one} for name, one in each.items()}
"""


@pytest.fixture
def manage(db, tmp_path):
    def run(files, *words, settings=""):
        usual = SETTINGS.format(**conninfo_to_dict(db.conninfo)).replace('"django_celery_beat", ', "")
        (tmp_path / "proj/tasks").mkdir(parents=True, exist_ok=True)
        (tmp_path / "manage.py").write_text(FILES["manage.py"])
        base = {"__init__": "from .celery import app", "celery": APPLICATION, "tasks/__init__": ""}
        for name, text in {**base, "settings": usual + settings, **files}.items():
            (tmp_path / f"proj/{name}.py").write_text(text)
        env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")}
        env |= {"DJANGO_SETTINGS_MODULE": "proj.settings", "PYTHONPATH": with_celery_beat(ROOT)}
        command = [sys.executable, "manage.py", *words]
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)

    return run


def checked(manage, files, settings=""):
    done = manage(files, "supervisor", "check", "--json", settings=settings)
    assert done.stdout, done.stderr
    return done.returncode, [one["detail"] for one in json.loads(done.stdout)["findings"] if one["level"] != "note"]


@pytest.mark.parametrize("source", ["import missing", "raise SystemExit(1)"])
def test_a_tasks_module_that_fails_stops_the_checks(manage, source):
    done = manage({"tasks/a": source}, "check")
    assert (done.returncode, "supervisor.E003" in done.stderr) == (1, True)
    assert manage({"tasks/a": source}, "supervisor", "check").returncode == 78


def test_a_tasks_module_that_fails_stops_the_start_without_showing_passwords(manage):
    files = {"tasks/a": "raise OSError('cannot reach postgresql://app:' + 'hunter' + '2@db/app')"}
    words = ("supervisor", "run", "--processes", "1", "--until-idle", "1s")
    done = manage(files, *words, settings="SUPERVISOR_HEALTH_PORT = 0\n")
    assert (done.returncode, "proj.tasks.a" in done.stderr, "hunter2" in done.stdout + done.stderr) == (78, True, False)


def test_a_module_whose_name_begins_with_an_underscore_is_not_imported(manage):
    assert checked(manage, {"tasks/_old": "import missing"}) == (0, [])


def test_an_application_that_is_named_need_not_be_chosen_again(manage):
    second = "import celery\napp = celery.Celery('second', broker='supervisor://', include=['proj.more'])"
    done = manage({"tasks/a": second}, "supervisor", "check", "--json", settings="SUPERVISOR_CELERY = 'proj'\n")
    assert ("run another supervisor" in done.stdout, "Choose the application" in done.stdout) == (True, False)


def test_a_module_that_celery_imports_must_work(manage):
    done = manage({"tasks/__init__": "raise KeyError('broken')"}, "supervisor", "check")
    assert (done.returncode, "broken" in done.stderr) == (78, True)


def test_a_later_application_does_not_hide_the_one_that_has_moved(manage):
    code, [found] = checked(manage, {"tasks/__init__": "import celery\napp = celery.Celery('old', broker='memory://')"})
    assert (code, found.startswith("the application 'old': It sends its tasks to its old broker")) == (3, True)


def test_an_application_that_only_sends_tasks_is_not_run(manage):
    """The project's own task, which is still on its broker, has the name of a handler."""
    tasks = CLIENT.format("broker='supervisor://', set_as_current=False") + NAMESAKES
    assert checked(manage, {"tasks/__init__": tasks}, NOT_MOVED) == (0, [])


@pytest.mark.parametrize(
    ("source", "settings"),
    [
        (CLIENT.format("broker='supervisor://'") + APPLICATION, NOT_MOVED),
        (CLIENT.format("set_as_current=False") + READS.format("django.conf:settings") + UNMOVED_APPLICATION, ""),
    ],
    ids=["created first", "reads Django's settings"],
)
def test_a_client_is_neither_run_nor_reported(manage, source, settings):
    assert checked(manage, {"celery": source, "tasks/__init__": NAMESAKES}, settings) == (0, [])


def test_a_client_whose_settings_workers_lack_is_not_reported_with_an_unmoved_project(manage):
    source = CLIENT.format("") + READS.format("missing") + UNMOVED_APPLICATION
    code, [found] = checked(manage, {"celery": source, "tasks/__init__": NAMESAKES}, NOT_MOVED)
    assert (code, found.startswith("broker_transport: To move")) == (0, True)


def test_the_application_that_reads_the_settings_is_chosen_among_clients(db, manage):
    own = APPLICATION + "@app.task(name='mail', shared=False)\ndef mail(): pass"
    clients = CLIENT.format("broker='supervisor://'") + "last = celery.Celery('old', broker='memory://')"
    db.execute("select supervisor.enqueue('mail')")
    done = manage({"celery": own, "tasks/__init__": clients}, "supervisor", "check", "--json")
    [found] = [one for one in json.loads(done.stdout)["findings"] if one["level"] != "note"]
    assert found["what"].startswith("Celery would keep using another broker for the application 'old'")
    assert (found["check"], "only sends tasks" in found["remedy"]) == ("ignored", True)


def test_a_second_application_with_schedules_is_advised_to_take_another_name(manage):
    second = "import celery\napp = celery.Celery('proj', broker='supervisor://', set_as_current=False)\n"
    code, [found] = checked(manage, {"tasks/a": second + "app.conf.beat_schedule = {'daily': {}}"})
    assert (code, "a name of its own" in found) == (4, True)


def test_a_hidden_application_that_the_settings_do_not_move_fails_until_it_is_named(manage):
    files = {
        "celery": "import celery\napp = celery.Celery('proj', broker='supervisor://')",
        "tasks/a": "import celery\napp = celery.Celery('old', broker='memory://')",
    }
    code, [found] = checked(manage, files, NOT_MOVED)
    assert (code, "SUPERVISOR_CELERY" in found) == (4, True)
    code, found = checked(manage, files, NOT_MOVED + "SUPERVISOR_CELERY = 'proj.celery:app'")
    assert (code, [one for one in found if "SUPERVISOR_CELERY" in one]) == (3, [])


@pytest.mark.parametrize(
    "files",
    [
        {"__init__": ""},
        {"tasks/__init__": "import celery\napp = celery.Celery('second', broker='supervisor://')"},
    ],
    ids=["none is imported", "the last one lacks the schedules"],
)
def test_a_wrong_guess_of_the_application_fails_until_it_is_named(manage, files):
    schedule = "CELERY_BEAT_SCHEDULE = {'daily': {'task': 't', 'schedule': 5}}\n"
    code, [found] = checked(manage, files, schedule)
    assert (code, "SUPERVISOR_CELERY" in found) == (4, True)
    assert checked(manage, files, schedule + "SUPERVISOR_CELERY = 'proj.celery:app'") == (0, [])


def test_a_guessed_scheduler_that_drops_entries_fails_until_one_is_named(manage):
    code, [found] = checked(manage, {}, SCHEDULES)
    assert (code, "own, conditional. Set `CELERY_BEAT_SCHEDULER`" in found) == (4, True)
    assert checked(manage, {}, SCHEDULES + "CELERY_BEAT_SCHEDULER = 'supervisor.celery.beat:StoredScheduler'") == (
        0,
        [],
    )


def test_a_supervisor_without_any_kind_warns(service):
    assert "SUPERVISOR_CELERY" in service(handlers="string", processes=1).wait_event("kinds.none")["remedy"]
