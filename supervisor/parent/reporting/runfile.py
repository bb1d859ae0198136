"""A pid file for each parent, which also holds its state. `supervisor drain` reads it.

    run_dir/parent-<pid>.json     replaced atomically on each change, deleted at exit

Always true: a file is valid only while the process that wrote it exists. A process that reuses the pid has a different
start time, so it is never signalled by mistake.
"""

import contextlib
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from supervisor.runtime.platform.processes import started


class RunFile:
    """The file of this parent."""

    def __init__(self, run_dir: Path) -> None:
        self.path = run_dir / f"parent-{os.getpid()}.json"
        self._started = started(os.getpid())

    def write(self, **facts: Any) -> None:
        """Write the state. Errors are ignored, since only `supervisor drain` depends on the file."""
        whole = {"pid": os.getpid(), "started": self._started, **facts}
        with contextlib.suppress(OSError):
            self.path.parent.mkdir(parents=True, exist_ok=True)
            fresh = self.path.with_suffix(".new")
            fresh.write_text(json.dumps(whole))
            fresh.replace(self.path)

    def remove(self) -> None:
        """Delete the file."""
        with contextlib.suppress(OSError):
            self.path.unlink()


def living(run_dir: Path) -> list[dict[str, Any]]:
    """Return the contents of the files of running parents, and delete the files of dead ones."""
    found = []
    for path in sorted(run_dir.glob("parent-*.json")):
        try:
            facts: dict[str, Any] = json.loads(path.read_text())
            pid, since = int(facts["pid"]), facts.get("started")
        except (OSError, ValueError, KeyError, TypeError):
            continue
        now = started(pid)
        if now is None or (now and since and now != since):
            with contextlib.suppress(OSError):
                path.unlink()
            continue
        found.append(facts)
    return found


def state_of(run_dir: Path, parent: Mapping[str, Any]) -> str | None:
    """Return the state of *parent*, which is one of `living`, or None if it is gone."""
    for facts in living(run_dir):
        if facts["pid"] == parent["pid"] and facts.get("started") == parent.get("started"):
            return str(facts.get("state"))
    return None
