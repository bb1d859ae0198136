"""One stop is one drain, even if it arrives directly and through a launcher. Only a second SIGINT ends the wait."""

import os
import signal
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from supervisor.core.runtime import exit_codes, stop_signals
from tests.process.apart import DEADLINE_S, wait_started
from tests.support.jobs import enqueue, job
from tests.support.tools import require

UV = [str(Path(sys.executable).with_name("uv")), "run", "--no-project", "--offline", "--no-cache", "--python"]
LAUNCHERS = {"uv": [*UV, sys.executable], "tini": ["tini", "-s", "--"]}
MANAGE_PY = """
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(["manage.py", "supervisor", "run"])
"""
DJANGO_SETTINGS = """
import os
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["SUPERVISOR_DATABASE_URL"])
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}}
INSTALLED_APPS = ["supervisor.django"]
"""
BETWEEN_STOPS_S = 1.0


@pytest.mark.parametrize(
    ("launcher", "entry", "stop"),
    [
        ("uv", "command", signal.SIGTERM),
        ("tini", "manage.py", signal.SIGTERM),
        pytest.param("uv", "command", signal.SIGINT, marks=pytest.mark.slow),
        pytest.param("uv", "manage.py", signal.SIGTERM, marks=pytest.mark.slow),
        pytest.param("uv", "reload", signal.SIGTERM, marks=pytest.mark.slow),
        pytest.param("tini", "command", signal.SIGINT, marks=pytest.mark.slow),
    ],
)
def test_only_a_second_sigint_interrupts_jobs(db, service, tmp_path, launcher, entry, stop):
    if launcher == "tini":
        require("tini", "tini")
    options = {"under": LAUNCHERS[launcher], "arguments": ["--reload"] * (entry == "reload")}
    if entry == "manage.py":
        (tmp_path / "manage.py").write_text(MANAGE_PY)
        (tmp_path / "site_settings.py").write_text(DJANGO_SETTINGS)
        options["under"] = [*options["under"], sys.executable, str(tmp_path / "manage.py")]
        options["env"] = {"DJANGO_SETTINGS_MODULE": "site_settings"}
    supervisor = service(processes=1, drain_timeout_s=600, **options)
    [short], [endless] = (enqueue(db, "t.wait", {"file": str(tmp_path / name)}) for name in ("end", "never"))
    wait_started(db, [short, endless])

    # The launcher comes last, because the kernel would merge two signals that are pending together.
    children = {process.pid for process in supervisor.processes() if process.parent == supervisor.parent_pid}
    for pid in {*children, supervisor.wait_event("supervisor.ready")["pid"]}:
        os.kill(pid, stop)
    supervisor.wait_event("supervisor.stopping")
    supervisor.send(stop)
    time.sleep(BETWEEN_STOPS_S)
    (tmp_path / "end").touch()

    assert supervisor.events("supervisor.hurried") == []
    db.wait_for("select status from supervisor.jobs where id = %s", "done", DEADLINE_S, [short])
    assert supervisor.hurry() == exit_codes.CUT
    assert job(db, endless)["status"] == "queued"


@pytest.mark.parametrize("arguments", [[], pytest.param(["--reload"], marks=pytest.mark.slow)], ids=["run", "reload"])
def test_a_repeated_sigterm_interrupts_no_job(db, service, tmp_path, arguments):
    supervisor = service(processes=1, drain_timeout_s=600, arguments=arguments)
    [running] = enqueue(db, "t.wait", {"file": str(tmp_path / "end")})
    wait_started(db, [running])
    service_pid = supervisor.wait_event("supervisor.ready")["pid"]

    for _ in range(3):
        for pid in {supervisor.parent_pid, service_pid, *(process.pid for process in supervisor.processes())}:
            os.kill(pid, signal.SIGTERM)
        supervisor.wait_event("supervisor.stopping")
        time.sleep(BETWEEN_STOPS_S)
    assert "send SIGINT (Ctrl-C) twice" in supervisor.wait_event("supervisor.still_stopping")["remedy"]
    (tmp_path / "end").touch()

    db.wait_for("select status from supervisor.jobs where id = %s", "done", DEADLINE_S, [running])
    assert supervisor.events("supervisor.hurried") == []


def test_a_sigint_hurries_from_half_a_second_after_the_first_sigint(monkeypatch):
    clock, signals = SimpleNamespace(), stop_signals.StopSignals()
    monkeypatch.setattr(stop_signals, "time", clock)

    def hurries(at, name):
        clock.monotonic = lambda: at
        return signals.note_signal(signal.Signals[name])

    arrivals = {0: "SIGTERM", 9: "SIGTERM", 10: "SIGINT", 10.25: "SIGINT", 10.5: "SIGINT", 20: "SIGTERM", 21: "SIGHUP"}
    assert [at for at, name in arrivals.items() if hurries(at, name)] == [10.5]
