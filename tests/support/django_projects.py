"""A Django project on disk, with its `manage.py`."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from supervisor.django.interface import IN_DJANGO
from tests.support.database import Database
from tests.support.service import ROOT

TASKS: Final = "django.tasks" if IN_DJANGO else "django_tasks"
SETTINGS: Final = """
from tests.support.project.settings import *

INSTALLED_APPS = [app for app in INSTALLED_APPS if app != "tests.support.project"] + ["shop"]
DATABASES["default"]["TEST"] = {"NAME": DATABASES["default"]["NAME"] if "test" in os.sys.argv else None}
"""
MANAGE: Final = "import sys\nfrom django.core.management import execute_from_command_line as run\nrun(sys.argv)\n"


class Project:
    """A project with the app `shop`, on the database *db*."""

    def __init__(self, place: Path, db: Database) -> None:
        self._place = place
        self._db = db
        self.write("shop/__init__.py", "")
        self.settings("")

    def write(self, name: str, text: str) -> None:
        (self._place / name).parent.mkdir(parents=True, exist_ok=True)
        (self._place / name).write_text(text)

    def settings(self, more: str) -> None:
        self.write("settings.py", SETTINGS + more)

    def manage(self, *words: str, code: int = 0, **env: str) -> str:
        """Run a command, which must succeed, and return all that it prints."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PG"))}
        done = subprocess.run(
            [sys.executable, "-m", "django", *words],
            cwd=self._place,
            env={
                **kept,
                "PYTHONPATH": f"{self._place}:{ROOT}",
                "DJANGO_SETTINGS_MODULE": "settings",
                "EFFECTS_DATABASE_URL": self._db.conninfo,
                **env,
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=80,
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    def shell(self, code: str) -> str:
        return self.manage("shell", "--verbosity=0", "--command", f"exec({code!r}, {{}})")

    def run(self, *more: str, **env: str) -> str:
        """Run the service until it has nothing to do."""
        words = ("--processes=1", "--health-port=off", f"--run-dir={self._place}", "--until-idle=0.5s")
        given = {word.partition("=")[0] for word in more}
        defaults = (word for word in words if word.partition("=")[0] not in given)
        return self.manage("supervisor", "run", *defaults, *more, **env)
