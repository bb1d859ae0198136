"""An application from PyPI, installed with this tree's wheel and run with its own commands.

Its environment and a dump of its migrated database are kept in build/celery-apps, because both take minutes to make.
The dump is made before the application moves, so each test also runs the migration that adds the queue.
"""

import hashlib
import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from bench.tools.ports import free_port
from tests.support import proc
from tests.support.packages import ROOT, TOOLS, run, wheel
from tests.support.waiting import wait_slowly, wait_until

HERE = Path(__file__).parent
CACHE = ROOT / "build" / "celery-apps"
PATIENCE_S = 300


def environment(name):
    """The virtual environment with the packages of pins/NAME.txt and the current wheel."""
    pins = HERE / "pins" / f"{name}.txt"
    place = CACHE / f"{name}-{hashlib.sha256(pins.read_bytes()).hexdigest()[:8]}"
    if not place.exists():
        run(TOOLS / "uv", "venv", "--no-project", "--python", sys.executable, place)
    install = [TOOLS / "uv", "pip", "install", "--quiet", "--python", place]
    subprocess.run([*install, "--no-deps", "--requirement", pins], check=True)
    run(*install, "--constraint", pins, "--reinstall-package", "pg-supervisor", f"{wheel()}[celery]")
    return place


class Installation:
    """One application on the database *db*. Its settings, files and logs are in the directory *place*."""

    def __init__(self, name, launcher, db, place, **env):
        self.db, self.place, self.venv = db, place, environment(name)
        self.settings = place / f"{name}_settings.py"
        self.settings.write_text((HERE / "settings" / self.settings.name).read_text())
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self._launcher = launcher
        self._started = {}
        given = conninfo_to_dict(db.conninfo)
        database = {key.upper(): given[key] for key in ("user", "password", "host", "port")}
        dropped = ("SUPERVISOR_", "PG", "PYTHON", "DJANGO_", "CELERY_")
        self.env = {
            **{key: value for key, value in os.environ.items() if not key.startswith(dropped)},
            "HOME": str(place),
            "PATH": f"{self.venv}/bin:{os.environ['PATH']}",
            "PYTHONPATH": str(place),
            "PYTHONUNBUFFERED": "1",
            "TEST_DATABASE": json.dumps({"ENGINE": "django.db.backends.postgresql", "NAME": db.name, **database}),
            "SUPERVISOR_HEALTH_PORT": "0",
            "SUPERVISOR_PROCESSES": "2",
            "SUPERVISOR_QUEUES": "*",  # several of them route tasks to queues outside of task_queues
            "SUPERVISOR_LOG_FORMAT": "json",
            "SUPERVISOR_RUN_DIR": str(place / "run"),
            **env,
        }

    def restore(self, *set_up):
        """Fill the database from the dump. If there is none, make it with the management commands *set_up*."""
        dump = self.venv / f"migrated-{self.db.server.version}.sql"
        if dump.exists():
            run(self.db.server.program("psql"), "-q", "-v", "ON_ERROR_STOP=1", "-1", "-f", dump, self.db.conninfo)
            self.db.execute("analyze")
            return
        for words in set_up:
            self.manage(*words)
        run(self.db.server.program("pg_dump"), "--no-owner", "-f", dump.with_suffix(".part"), self.db.conninfo)
        dump.with_suffix(".part").rename(dump)

    def add_settings(self, lines):
        self.settings.write_text(self.settings.read_text() + lines)

    def run(self, *words):
        """Run a command to its end, and return its output."""
        done = subprocess.run(
            words, cwd=self.place, env=self.env, stdin=subprocess.DEVNULL, capture_output=True,
            start_new_session=proc.OWN_SHARE,
        )  # fmt: skip
        output = (done.stdout + done.stderr).decode(errors="replace")
        assert done.returncode == 0, output[-5000:]
        return output

    def manage(self, *words):
        return self.run(self._launcher, *words)

    def start(self, name, *words):
        """Start a command in the background. Its output is `log(name)`."""
        with (self.place / f"{name}.log").open("w") as log:
            self._started[name] = subprocess.Popen(
                words, cwd=self.place, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True,
            )  # fmt: skip

    def serve(self, *supervisor):
        """Start the web server and the command *supervisor*, and wait until both are ready."""
        self.start("web", self._launcher, "runserver", "--noreload", f"127.0.0.1:{self._port}")
        self.start("supervisor", *supervisor)
        self.wait_log("supervisor", "supervisor.ready")
        wait_slowly(self._answers, PATIENCE_S, "the web server answers")

    def _answers(self):
        assert self._started["web"].poll() is None, self.log("web")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def log(self, name):
        return (self.place / f"{name}.log").read_text(errors="replace")

    def wait_log(self, name, text):
        process = self._started[name]
        wait_slowly(lambda: text in self.log(name) or process.poll() is not None, PATIENCE_S, f"{name} logs {text}")
        assert text in self.log(name)

    def stop(self, name):
        """Send SIGTERM to a command, and return its exit code."""
        self._started[name].send_signal(signal.SIGTERM)
        return self._started[name].wait(PATIENCE_S)

    def close(self):
        """Kill what still runs. The logs are printed, so pytest shows them if the test has failed."""
        for name, process in self._started.items():
            wait_until(lambda pid=process.pid: not [proc.kill(one.pid) for one in proc.in_session(pid)], 30)
            process.wait()
            print(f"--- {name}\n{self.log(name)[-10_000:]}")
