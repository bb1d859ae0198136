"""A real systemd of the test's own: a user instance that knows no units but those of the test.

It has its own control group, mounts and /run, so it sees nothing of a systemd that runs the machine. This needs root.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.support.tools import missing
from tests.support.waiting import wait_until

PROGRAM: Final = Path("/lib/systemd/systemd")
_START: Final = f"""
echo $$ > "$0/cgroup.procs"
exec unshare --mount --cgroup sh -ec '
    mount -t tmpfs none /sys/fs/cgroup
    mount -t cgroup2 none /sys/fs/cgroup
    mount -t tmpfs none /run
    mkdir -p /run/systemd/system
    exec {PROGRAM} --user --log-target=console'
"""


class Manager:
    """The instance. It reads the files in `units`."""

    def __init__(self, place: Path) -> None:
        self.units, self.runtime = place / "units", place / "run"
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(place),
            "XDG_RUNTIME_DIR": str(self.runtime),
            "SYSTEMD_UNIT_PATH": str(self.units),
        }

    def control(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["systemctl", "--user", *words], env=self.env, capture_output=True, text=True, timeout=100
        )

    def show(self, unit: str, name: str) -> str:
        return self.control("show", "--value", "--property", name, unit).stdout.strip()

    def wait(self, unit: str, name: str, text: str) -> None:
        def shown() -> bool:
            time.sleep(0.2)  # each look starts a process
            return text in self.show(unit, name)

        wait_until(shown, 60, f"{name} of {unit} has {text!r}")


@contextmanager
def running(place: Path) -> Iterator[Manager]:
    """Run an instance with its files in *place*. All its processes end with the block."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    trees = [words[1] for words in mounts if words[2] == "cgroup2" and os.access(words[1], os.W_OK)]
    if not PROGRAM.exists() or os.geteuid() or not trees:
        missing("systemd (apt install systemd), root, and control groups of version 2")
    manager = Manager(place)
    manager.units.mkdir()
    manager.runtime.mkdir()
    for target in ("default", "basic"):
        (manager.units / f"{target}.target").write_text("[Unit]\n")
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    group = Path(tempfile.mkdtemp(prefix="pg-supervisor-test-", dir=trees[0] + own))
    with subprocess.Popen(["sh", "-ec", _START, group], env=manager.env, stdin=subprocess.DEVNULL):
        try:
            wait_until(lambda: manager.show("default.target", "ActiveState") == "active", 30, "systemd has started")
            yield manager
        finally:
            (group / "cgroup.kill").write_text("1")
            wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), 30, "its processes have ended")
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
