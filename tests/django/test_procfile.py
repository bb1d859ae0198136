"""The Procfile of the Django guide, with the example project on an empty database."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import yaml
from psycopg.conninfo import conninfo_to_dict

from tests.support.jobs import enqueue, wait_done
from tests.support.pages import examples
from tests.support.service import ROOT

LIBPQ = {"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "password": "PGPASSWORD", "dbname": "PGDATABASE"}


def test_the_first_release_migrates_and_the_worker_stops_within_the_grace_period(blank_db, tmp_path):
    commands = yaml.safe_load(examples("django.md", __file__)[0].code)
    project = shutil.copytree(ROOT / "docs/examples/django", tmp_path / "project")
    env = {
        **{LIBPQ[name]: value for name, value in conninfo_to_dict(blank_db.conninfo).items() if name in LIBPQ},
        "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
        "SUPERVISOR_HEALTH_PORT": "auto",
        "SUPERVISOR_RUN_DIR": str(tmp_path),
        "SUPERVISOR_TERMINATION_GRACE_S": "30",
    }

    subprocess.run(["sh", "-c", commands["release"]], cwd=project, env=env, check=True, timeout=80)
    enqueue(blank_db, "order.confirm", {"order_id": 1})
    with subprocess.Popen(
        commands["worker"].split(), cwd=project, env=env, stderr=subprocess.PIPE, text=True
    ) as worker:
        try:
            wait_done(blank_db, 1, 60)
            # The preStop hook of the Helm chart does not go through manage.py.
            subprocess.run(["supervisor", "drain", "--wait"], cwd=project, env=env, check=True, timeout=40)
        finally:
            worker.terminate()
        log = worker.communicate(timeout=40)[1]

    assert worker.returncode == 0, log
    assert "grace.short" not in log
