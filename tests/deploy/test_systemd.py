"""The shipped unit under a real systemd: start, status, watchdog, drain and stop."""

import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from bench.tools.ports import free_port
from supervisor import enqueue
from tests.deploy.shipped import ROOT
from tests.support import systemd
from tests.support.database import Database
from tests.support.systemd import Manager
from tests.support.tools import require
from tests.support.waiting import wait_until

pytestmark = pytest.mark.deployment

FILE: Final = "pg-supervisor@.service"
RUN: Final = "pg-supervisor@run"


@pytest.fixture
def manager(db: Database, open_dir: Path) -> Iterator[Manager]:
    """A systemd with the unit. The unit runs this tree as root, wherever the tree is."""
    unit = (ROOT / "deploy/systemd" / FILE).read_text()
    unit = re.sub(r"^(User|Protect\w+|Private\w+|CapabilityBoundingSet)=.*\n", "", unit, flags=re.MULTILINE)
    for top, here in {"opt": sys.prefix, "srv": ROOT, "etc": open_dir}.items():
        unit = unit.replace(f"/{top}/pg-supervisor", str(here))
    (open_dir / "env").write_text(f'SUPERVISOR_DATABASE_URL="{db.conninfo}"\n')
    (log := open_dir / "log").touch()
    with systemd.running(open_dir) as made:
        (made.units / FILE).write_text(unit)
        edit(made, f"StandardOutput=append:{log}", "Environment=SUPERVISOR_PROCESSES=1 SUPERVISOR_HEALTH_PORT=off")
        edit(made, "Environment=SUPERVISOR_HANDLERS=tests.deploy.systemd_handlers")
        yield made
    print(log.read_text())


def edit(manager: Manager, *lines: str) -> None:
    with (manager.units / FILE).open("a") as unit:
        print("[Service]", *lines, sep="\n", file=unit)
    manager.control("daemon-reload").check_returncode()


def test_systemd_finds_no_fault_in_the_unit(manager: Manager, tmp_path: Path) -> None:
    require("systemd-analyze", "systemd")
    unit = tmp_path / FILE
    unit.write_text((ROOT / "deploy/systemd" / FILE).read_text().replace("/opt/pg-supervisor", sys.prefix))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "pg-supervisor" not in done.stderr


def test_a_stop_waits_for_a_handlers_subprocess_beyond_the_units_limit(
    manager: Manager, db: Database, tmp_path: Path
) -> None:
    edit(manager, "TimeoutStopSec=4", "Environment=SUPERVISOR_DRAIN_TIMEOUT_S=90")
    manager.control("start", RUN).check_returncode()
    assert manager.show(RUN, "StatusText") == "ready: 1 of 1 workers"
    with db.connect() as conn:
        enqueue(conn, "shell", {"line": f"cd {tmp_path}; env > new; mv new env; until [ -e go ]; do sleep 0.2; done"})
    wait_until((tmp_path / "env").exists, 60, "the program runs")
    assert not re.search("NOTIFY_SOCKET|WATCHDOG_", (tmp_path / "env").read_text())

    manager.control("kill", "--kill-who=main", "--signal=SIGUSR1", RUN).check_returncode()
    manager.wait(RUN, "StatusText", "draining")
    assert manager.show(RUN, "ActiveState") == "active"

    manager.control("stop", "--no-block", RUN).check_returncode()
    time.sleep(5)  # the limit passes
    (tmp_path / "go").touch()
    manager.wait(RUN, "ActiveState", "inactive")
    assert (manager.show(RUN, "Result"), db.statuses()) == ("success", {"done": 1})


@pytest.mark.deployment
def test_the_start_waits_for_a_slow_model_beyond_the_units_limit(manager: Manager, tmp_path: Path) -> None:
    (tmp_path / "fault").touch()
    edit(manager, f"Environment=SUPERVISOR_HANDLERS=tests.process.minimum_handlers MODEL={tmp_path}")
    began = time.monotonic()
    manager.control("start", RUN).check_returncode()
    limit_s = round(1.5 * (time.monotonic() - began)) + 3  # enough for a start with a fast load
    manager.control("stop", RUN).check_returncode()

    (tmp_path / "fault").write_text("hang")
    edit(manager, f"TimeoutStartSec={limit_s}", "Restart=no")
    manager.control("start", "--no-block", RUN).check_returncode()
    manager.wait(RUN, "StatusText", "min_processes")
    time.sleep(limit_s)  # the limit passes
    assert manager.show(RUN, "SubState") == "start"
    (tmp_path / "fault").write_text("")
    manager.wait(RUN, "SubState", "running")


def test_the_watchdog_restarts_a_service_that_hangs(manager: Manager, open_dir: Path) -> None:
    edit(manager, "WatchdogSec=5", "RestartSec=100")
    manager.control("start", RUN).check_returncode()
    first = int(manager.show(RUN, "WatchdogTimestampMonotonic"))
    wait_until(lambda: int(manager.show(RUN, "WatchdogTimestampMonotonic")) > first, 30, "a ping arrives")

    manager.control("kill", "--kill-who=main", "--signal=SIGSTOP", RUN).check_returncode()

    manager.wait(RUN, "SubState", "auto-restart")
    assert manager.show(RUN, "Result") == "watchdog"
    # The main thread goes on after SIGCONT, so its stack may be cut short. The other threads stand still.
    stacks = (open_dir / "log").read_text().partition("Fatal Python error: Aborted")[2]
    assert "log_writer.py" in stacks


def test_the_start_fails_if_the_handlers_cannot_be_imported(manager: Manager, open_dir: Path) -> None:
    edit(manager, "Environment=SUPERVISOR_HANDLERS=misspelt", "RestartSec=100")
    assert manager.control("start", RUN).returncode != 0
    assert manager.show(RUN, "ExecMainStatus") == "78"
    assert "specify yours with --handlers" in (open_dir / "log").read_text()
    assert "workers cannot start" in manager.show(RUN, "StatusText")


@pytest.mark.parametrize(
    ("command", "settings"),
    [
        ("relay", "SUPERVISOR_OUTBOX_URL={}"),
        (
            "consume",
            "SUPERVISOR_CONSUME_URL={}\nSUPERVISOR_CONSUME=orders=shell\nSUPERVISOR_CONSUMER=c\nSUPERVISOR_HEALTH_PORT=auto",
        ),
    ],
    ids=["relay", "consume"],
)
def test_a_broker_that_is_down_shows_in_the_status(
    manager: Manager, open_dir: Path, command: str, settings: str
) -> None:
    unit = f"pg-supervisor@{command}"
    (open_dir / f"{command}.env").write_text(settings.format(f"nats://127.0.0.1:{free_port()}"))
    manager.control("start", unit).check_returncode()
    manager.wait(unit, "StatusText", "broker")
    manager.control("stop", unit).check_returncode()
    assert manager.show(unit, "ActiveState") == "inactive"
