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

from supervisor.core.runtime.platform.processes import start_time_of


class RunFile:
    """The file of this parent."""

    def __init__(self, run_dir: Path) -> None:
        self.path = run_dir / f"parent-{os.getpid()}.json"
        self._started = start_time_of(os.getpid())

    def write(self, **fields: Any) -> None:
        """Write the state. Errors are ignored, since only `supervisor drain` depends on the file."""
        content = {"pid": os.getpid(), "started": self._started, **fields}
        with contextlib.suppress(OSError):
            self.path.parent.mkdir(parents=True, exist_ok=True)
            temp_path = self.path.with_suffix(".new")
            temp_path.write_text(json.dumps(content))
            temp_path.replace(self.path)

    def remove(self) -> None:
        """Delete the file."""
        with contextlib.suppress(OSError):
            self.path.unlink()


def read_live_run_files(run_dir: Path) -> list[dict[str, Any]]:
    """Return the contents of the files of running parents, and delete the files of dead ones."""
    parents = []
    for path in sorted(run_dir.glob("parent-*.json")):
        try:
            fields: dict[str, Any] = json.loads(path.read_text())
            pid, recorded_start = int(fields["pid"]), fields.get("started")
        except OSError, ValueError, KeyError, TypeError:
            continue
        actual_start = start_time_of(pid)
        if actual_start is None or (actual_start and recorded_start and actual_start != recorded_start):
            with contextlib.suppress(OSError):
                path.unlink()
            continue
        parents.append(fields)
    return parents


def state_of(run_dir: Path, parent: Mapping[str, Any]) -> str | None:
    """Return the state of *parent*, which is one of `read_live_run_files`, or None if it is gone."""
    for fields in read_live_run_files(run_dir):
        if fields["pid"] == parent["pid"] and fields.get("started") == parent.get("started"):
            return str(fields.get("state"))
    return None
