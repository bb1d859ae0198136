"""`supervisor schedules skip` covers the entries of the stored scheduler."""

import json
import subprocess
import sys
from datetime import datetime

import psycopg
import pytest
from cryptography.fernet import Fernet
from psycopg.conninfo import conninfo_to_dict

from supervisor.celery import store
from supervisor.core.runtime.encryption import Keyring
from tests.support import logins
from tests.support.backfills import skip
from tests.support.cli import cli  # noqa: F401

# ruff: noqa: F811 - the fixture

APP = "tests.celery.skipped_app:app"
LAST_RUN, LOST = "2026-03-01T09:00:05+09:00", "2026-03-06T00:00:00Z"
NAMES = ("daily", "yearly", "interval", "long", "relative", "own", "removed")
PROJECT_APP = """
from celery import Celery
app = Celery("skipped")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.on_after_finalize.connect
def add(sender, **_):
    sender.add_periodic_task(2 * 86400, sender.signature("bill"), name="added")
"""


def stored(name):
    [(_, text)] = store.read([f"beat:skipped:{name}"])
    return datetime.fromisoformat(text)


def test_entries_are_skipped_by_their_timing_and_an_interval_keeps_its_rhythm(cli):
    for name in NAMES:
        store.put(f"beat:skipped:{name}", LAST_RUN, None)
    store.put("beat:skipped:local", "2026-03-01T05:30:05", None)
    assert len(skip(cli, "--celery", APP, "--dry-run", until=LOST, TZ="Asia/Kolkata")) == 6
    assert {stored(name) for name in NAMES} == {datetime.fromisoformat(LAST_RUN)}

    skipped = skip(cli, until=LOST, SUPERVISOR_CELERY=APP, TZ="Asia/Kolkata")
    times = {name[13:]: [(one[key] or "")[8:16] for key in ("first", "next")] for name, one in skipped.items()}
    assert times == {
        "daily": ["02T00:00", "07T00:00"],
        "interval": ["03T00:00", "07T00:00"],
        "local": ["03T00:00", "07T00:00"],
        "relative": ["02T15:00", "06T15:00"],
        "own": ["", ""],
        "removed": ["", ""],
    }
    assert stored("long") == stored("yearly") == datetime.fromisoformat(LAST_RUN)
    assert stored("interval") == datetime.fromisoformat("2026-03-05T09:00:05+09:00")
    assert stored("local").isoformat() == "2026-03-05T05:30:05"
    assert stored("own") == stored("daily") == datetime.fromisoformat(LOST)
    assert skip(cli, until=LOST, SUPERVISOR_CELERY=APP, TZ="Asia/Kolkata") == {}


@pytest.mark.parametrize(("until", "runs"), [("2026-03-01T23:59:59Z", 0), ("2026-03-02T00:00:00Z", 1)])
def test_a_run_that_is_due_exactly_at_the_given_time_is_skipped(cli, until, runs):
    store.put("beat:skipped:daily", LAST_RUN, None)
    assert len(skip(cli, "--celery", APP, until=until)) == runs
    assert stored("daily") == datetime.fromisoformat(until if runs else LAST_RUN)


def test_without_the_application_each_entry_counts_as_having_run(cli):
    for name, last_run in {"long": LAST_RUN, "later": "2026-03-07T00:00:00Z", "other": LAST_RUN}.items():
        store.put(f"beat:skipped:{name}", last_run, None)
    ran = cli("schedules", "skip", "--until", LOST, "--prefix", "beat:skipped:l")
    assert "pass --celery APP" in ran.err
    assert [stored(name).day for name in ("long", "later", "other")] == [6, 7, 1]


def test_manage_py_finds_the_application_of_its_project(db, cli, tmp_path):
    address = conninfo_to_dict(db.conninfo)
    database = {name.upper(): address.get(name, "") for name in ("user", "password", "host", "port")}
    settings = {
        "INSTALLED_APPS": ["supervisor.django"],
        "DATABASES": {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": db.name, **database}},
        "CELERY_BROKER_TRANSPORT": "supervisor.celery:Transport",
    }
    (tmp_path / "settings.py").write_text(f"globals().update({settings!r})\n{PROJECT_APP}")
    store.put("beat:skipped:added", LAST_RUN, None)
    env = {name: value for name, value in cli.env.items() if name != "SUPERVISOR_DATABASE_URL"}
    words = [sys.executable, "-m", "django", "supervisor", "schedules", "skip", "--until", LOST]
    subprocess.run(words, cwd=tmp_path, env=env | {"DJANGO_SETTINGS_MODULE": "settings"}, check=True)
    assert stored("added") == datetime.fromisoformat("2026-03-05T09:00:05+09:00")


def test_an_encrypted_entry_needs_its_key_and_keeps_it(db, cli):
    key, newer = (Fernet.generate_key().decode() for _ in range(2))
    sealed = Keyring(key).seal(json.dumps(LAST_RUN))
    db.execute("select supervisor.celery_put('beat:skipped:daily', %s, false, null)", [sealed])
    refused = cli("schedules", "skip", "--until", LOST)
    assert (refused.code, "SUPERVISOR_PAYLOAD_KEYS" in refused.err) == (1, True), refused

    assert len(skip(cli, until=LOST, SUPERVISOR_PAYLOAD_KEYS=f"{newer},{key}")) == 1
    value = db.value("select value from supervisor.celery_state")
    assert json.loads(Keyring(key).open_(value["key_id"], value["encrypted"])) == "2026-03-06T00:00:00+00:00"


@pytest.mark.parametrize(("key", "changed"), [("beat:a:b", 1), ("celery-task-meta-1", 0)])
def test_an_operator_can_change_no_other_state_of_celery(db, key, changed):
    store.put(key, "old", None)
    change = json.dumps([{"name": key, "old": '"old"', "new": '"new"'}])
    with psycopg.connect(logins.as_login(db, db.conninfo, "operator")) as conn:
        assert conn.execute("select * from supervisor.skip_beat_runs(%s)", [change]).rowcount == changed
