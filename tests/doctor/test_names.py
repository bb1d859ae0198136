"""The doctor names queues and rules in the settings that match no handler."""

import json
import os
import subprocess
import sys
from pathlib import Path

from supervisor.tools.doctor import Level
from tests.doctor.conftest import Patient


def test_rules_and_queues_that_match_no_known_handler(patient: Patient) -> None:
    patient.finds("names", Level.OK, "not checked", queues="mail")
    patient.db.execute("""insert into supervisor.handler values ('invoice', '{"queue": "billing"}')""")
    patient.db.execute("insert into supervisor.lane (queue, priority) values ('bulk', 0)")
    patient.finds("names", Level.OK, "matches", queues="billing,bulk,*", keep_history_by="kind:invoice=1d")
    assert "'billing'" in patient.finds("names", Level.NOTE, "SUPERVISOR_QUEUES", "'biling'", queues="biling").remedy
    patient.finds("names", Level.NOTE, "SUPERVISOR_KEEP_DEAD_BY", "the kind 'billing'", keep_dead_by="kind:billing=1d")


def test_the_command_knows_the_queues_of_handlers_that_have_never_run(patient: Patient, tmp_path: Path) -> None:
    (tmp_path / "handlers.py").write_text(
        "from supervisor import handler\n@handler('invoice', queue='billing')\ndef invoice() -> None: ...\n"
    )
    settings = {"SUPERVISOR_DATABASE_URL": patient.address, "SUPERVISOR_QUEUES": "billing,mail"}
    done = subprocess.run(
        [sys.executable, "-m", "supervisor", "doctor", "--json"],
        cwd=tmp_path, env=os.environ | settings, capture_output=True, text=True, check=False,
    )  # fmt: skip
    [found] = [one["what"] for one in json.loads(done.stdout)["findings"] if one["check"] == "names"]
    assert "names the queue 'mail'" in found
