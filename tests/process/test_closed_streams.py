"""Commands work when they are started with closed standard streams, as some init scripts do."""

import subprocess
import sys

import pytest

from supervisor import enqueue
from supervisor.core.runtime import exit_codes
from tests.support.service import ROOT, Service

PRINTING = """
import os
from supervisor import handler

@handler("printing", result_for=600)
def printing() -> list[str]:
    print("x" * 10_000, flush=True)
    return [os.readlink(f"/proc/self/fd/{fd}") for fd in (0, 1)]
"""
ENTRIES = {"command": ["-m", "supervisor"], "manage.py": ["-c", "from supervisor.tools.cli.app import main; main()"]}


def run_closed(db, folder, entry, *words):
    (folder / "printing.py").write_text(PRINTING)
    env = Service(db, handlers="printing", processes=1, env={"PYTHONPATH": str(folder)}).env_of(*words)
    command = ["sh", "-c", 'exec "$@" <&- >&-', "sh", sys.executable, *ENTRIES[entry], *words]
    return subprocess.run(command, cwd=ROOT, env=env, stderr=subprocess.PIPE, text=True, timeout=100, check=False)


@pytest.mark.parametrize("entry", ENTRIES)
def test_a_supervisor_runs_its_jobs_and_exits(db, tmp_path, entry):
    job = enqueue(db.connect(), "printing").id

    done = run_closed(db, tmp_path, entry, "run", "--until-idle", "1s")

    assert done.returncode == exit_codes.OK, done.stderr
    assert db.value("select value from supervisor.result where job_id = %s", [job]) == ["/dev/null"] * 2


def test_a_command_that_prints_succeeds(db, tmp_path):
    done = run_closed(db, tmp_path, "command", "status")

    assert (done.returncode, done.stderr) == (exit_codes.OK, "")
