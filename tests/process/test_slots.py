"""The slots of workers are changed while they run: by the command, for workers that start later too."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import Service
from tests.support.waiting import wait_until

BEGUN = "select count(*)::int from effects where note = 'start'"


def test_slots_change_without_a_restart(db: Database, service: Callable[..., Service], tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    assert "no supervisor runs" in cli("slots", "4").err
    one = service(processes=1, concurrency=2, name="one", health_port="auto")
    assert cli("slots").out == "one: 1 worker with 2 slots each\n"
    assert cli("slots", "3").out == "one: 1 worker with 3 slots each\n"
    # A worker that replaces a dead one gets them too.
    os.kill(one.wait_event("worker.ready")["pid"], signal.SIGKILL)
    one.wait_event("worker.ready", count=2)
    enqueue(db, "t.sleep", {"seconds": 60}, count=9)
    db.wait_for(BEGUN, 3)
    assert cli("slots", "5").out == "one: 1 worker with 5 slots each\n"
    db.wait_for(BEGUN, 5)
    assert cli("slots", "1", "--name", "other").code == 1
    wait_until(lambda: one.metric("supervisor_slots") == 5, what="the gauge shows it")

    assert cli("slots", "--reset", "--json").document == {"services": [{"name": "one", "slots": 2, "workers": 1}]}
    assert cli("slots", "0").code == cli("slots", "5", "--reset").code == 2
