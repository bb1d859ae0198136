"""Runs cells on one release, as an application would, and records what happened to each.

    migrate --> declare and enqueue --> supervisor check --> supervisor run --> read the results

Many cells share each process. If `check` or `run` fails, it is repeated for fewer cells, until each cell has the exit
code that it would get alone.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Final

from supervisor.core.runtime import exit_codes
from tests.support.database import Database

CELLS_PER_SUPERVISOR: Final = 1000
DEADLINE_S: Final = 600
_BOOKS: Final = "create table book (id, title) as values (1, 'Emma'), (2, 'Ulysses')"
_STARTED: Final = "select count(*) from supervisor.jobs where claims > 0 and queue = any (%s)"
_JOBS: Final = """
select queue, concat_ws(' ', replace(kind, queue, 'cell'), status, reason, substring(last_error from '^[\\w.]+(?=:)'),
                        'attempts ' || attempts || '/' || max_attempts, 'priority ' || priority)
  from supervisor.jobs order by 2"""


def groups_of(cells):
    """Split *cells* into lists that can each share a supervisor."""
    by_needs = defaultdict(list)
    for cell in cells:
        by_needs[cell.needs].append(cell)
    size = CELLS_PER_SUPERVISOR
    return [group[start : start + size] for group in by_needs.values() for start in range(0, len(group), size)]


def observe(server, root, group):
    """What happens to each cell of *group* on the release in the directory *root*: a dict of aspects, by its module."""
    db = Database.create(server, migrated=False)
    try:
        with tempfile.TemporaryDirectory(prefix="forms-") as folder:
            return _Application(db, root, Path(folder), group).observe()
    finally:
        db.drop()


class _Application:
    def __init__(self, db, root, folder, group):
        self._db, self._folder, self._needs = db, folder, group[0].needs
        self._seen = {cell.module: {} for cell in group}
        for cell in group:
            (folder / f"{cell.module}.py").write_text(cell.source, encoding="utf-8")
        self._env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PG"))}
        self._env |= {
            "PYTHONPATH": os.pathsep.join(map(str, (root, folder))),
            "PYTHONHASHSEED": "0",
            "TMPDIR": str(folder),
            "FORMS_DATABASE_URL": db.conninfo,
            "SUPERVISOR_DATABASE_URL": db.conninfo,
            "SUPERVISOR_HEALTH_PORT": "off",
            "SUPERVISOR_LOG_LEVEL": "error",  # so that a failed start names only its cause
            "SUPERVISOR_PROCESSES": "1",
            "SUPERVISOR_CONCURRENCY": "4",
            "SUPERVISOR_RETRY_BASE_S": "3000",  # a compensation that fails is called once
        }
        if "django" in self._needs:
            self._env["DJANGO_SETTINGS_MODULE"] = "tests.forms.settings"
        if "celery" in self._needs:
            self._env["SUPERVISOR_CELERY"] = "tests.forms.celery_app:app"

    def observe(self):
        self._python("migrate", [], "supervisor", "migrate", must_succeed=True)
        self._db.execute(_BOOKS)
        enqueued = self._client("enqueue", [*self._seen])
        for module, answer in enqueued.items():
            self._seen[module]["refused"] = answer.get("refused")
        if ids := {module: answer["id"] for module, answer in enqueued.items() if "id" in answer}:
            self._record_exit_codes("check", [*ids])
            unloadable = [module for module in ids if self._seen[module]["check"] == exit_codes.CONFIG]
            self._record_apart("run", [*ids], unloadable)
            for module, result in self._client("read", [*ids], json.dumps(ids)).items():
                self._seen[module]["result"] = result
        for queue, job in self._db.rows(_JOBS):
            assert queue in self._seen, f"a job is not in the queue of its cell: {queue} {job}"
            self._seen[queue].setdefault("jobs", []).append(job)
        return self._seen

    def _record_exit_codes(self, command, modules):
        """Run *command* for these cells. If it fails, try those alone that its output names, or else each half."""
        if command == "check":
            words = ["--json", *(f"--queue={module}" for module in modules)]
        else:
            words = ["--until-idle=1s", f"--queues={','.join(modules)}"]
        done = self._python(command, modules, "django" if "django" in self._needs else "supervisor", command, *words)
        if done.returncode == 0 or len(modules) == 1:
            for module in modules:
                self._seen[module][command] = done.returncode
            return
        assert command == "check" or not self._db.value(_STARTED, [modules]), f"a supervisor failed:\n{done.stderr}"
        self._forget_calls(command, modules)
        named = set(re.findall(r"cell\d{4}", done.stdout + done.stderr))
        suspects = [module for module in modules if module in named]
        if 0 < len(suspects) < len(modules):
            self._record_apart(command, modules, suspects)
        else:
            self._record_exit_codes(command, modules[: len(modules) // 2])
            self._record_exit_codes(command, modules[len(modules) // 2 :])

    def _record_apart(self, command, modules, suspects):
        """Run *command* for each of the *suspects* alone, and for the other *modules* together."""
        for module in suspects:
            self._record_exit_codes(command, [module])
        if others := [module for module in modules if module not in suspects]:
            self._record_exit_codes(command, others)

    def _forget_calls(self, phase, modules):
        for module in modules:
            calls = self._seen[module].get("calls", [])
            calls[:] = [call for call in calls if not call.startswith(f"{phase} ")]

    def _client(self, action, modules, given=""):
        done = self._python(action, modules, "tests.forms.client", action, given=given, must_succeed=True)
        return json.loads(done.stdout)

    def _python(self, phase, modules, program, *words, given="", must_succeed=False):
        """Run the module *program* with these cells, and add their notes to what was seen."""
        notes, listed = self._folder / "notes", ",".join(modules)
        notes.write_text("")
        env = self._env | {"FORMS_PHASE": phase, "FORMS_NOTES": str(notes), "FORMS_CELLS": listed}
        if modules:
            env["SUPERVISOR_HANDLERS"] = listed + (",supervisor.django.handlers" if "django" in self._needs else "")
        command = [sys.executable, "-m", program, *(["supervisor"] if program == "django" else []), *words]
        done = subprocess.run(
            command, cwd=self._folder, env=env, input=given, capture_output=True, text=True, timeout=DEADLINE_S
        )
        assert done.returncode == 0 or not must_succeed, done.stderr
        for module, call in sorted(map(json.loads, notes.read_text().splitlines())):
            self._seen[module].setdefault("calls", []).append(call)
        return done
