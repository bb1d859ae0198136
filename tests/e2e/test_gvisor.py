"""The supervisor works in gVisor's sandbox, whose /proc and system calls lack much of what Linux has."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import psycopg
import pytest

from supervisor import enqueue
from supervisor.core.db.embedded.server import EmbeddedPostgres
from supervisor.core.db.schema.migrate import migrate
from tests.support.tools import missing, require

pytestmark = [pytest.mark.deployment, pytest.mark.timeout(450)]  # system calls are slow in the sandbox

HANDLERS = """
import os, subprocess, urllib.request
from supervisor import handler

@handler("alone", isolated=True, max_memory_mb=200)
def alone() -> None: ...

@handler("crash", max_crashes=1, isolated=True)
def crash() -> None: os._exit(1)

@handler("hang", timeout=2, max_attempts=1)
def hang() -> None: subprocess.run(["sleep", "600"], check=True)

@handler("scrape", max_attempts=1)
def scrape() -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert b"supervisor_ready" in opener.open("http://127.0.0.1:9090/metrics").read()
"""


@pytest.fixture
def open_dir():
    """The sandbox has its own /dev/shm, where the usual directory may be."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_isolated_jobs_subprocesses_metrics_and_the_demo(open_dir):
    require("runsc", "runsc")
    if os.geteuid() != 0:
        missing("runsc needs root")
    sandbox = ["runsc", "--root", open_dir / "state", "--network=none", "--ignore-cgroups", "--host-uds=open"]
    (open_dir / "jobs.py").write_text(HANDLERS)

    with EmbeddedPostgres() as server:
        url = server.start(open_dir / "pg")  # the sandbox has no network, so it needs a Unix socket

        def inside(*words):
            env = {"SUPERVISOR_DATABASE_URL": url, "SUPERVISOR_RUN_DIR": "/dev/shm/run", "TMPDIR": "/dev/shm"}
            command = [*sandbox, "do", "-force-overlay=false", sys.executable, "-m", "supervisor", *words]
            done = subprocess.run(
                command,
                env=os.environ | env,
                cwd=open_dir,
                input="",
                capture_output=True,
                text=True,
                timeout=200,
                check=False,
            )
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout + done.stderr

        migrate(url)
        with psycopg.connect(url, autocommit=True) as conn:
            for kind in ("alone", "crash", "hang", "scrape"):
                enqueue(conn, kind, max_attempts=1, max_crashes=1)
            log = inside("run", "--handlers", "jobs", "--processes", "1", "--until-idle", "2s")
            found = dict(conn.execute("select kind, status from supervisor.jobs").fetchall())
        assert found == {"alone": "done", "crash": "dead", "hang": "dead", "scrape": "done"}, log
        assert "programs.ended" in log
        assert "programs.not_followed" not in log
        inside("demo")
