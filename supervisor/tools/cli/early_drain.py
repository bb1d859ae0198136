"""Sends the signal of `supervisor drain` before the command's slow imports.

A preStop hook shares its pod's processor time with the jobs. On an overloaded node, loading the command line and the
settings can take most of the grace period, during which the supervisor would keep claiming jobs.

Always true: only the supervisor that the full command would choose is signalled. In any doubt, this module does
nothing. The full command (drain.py) runs afterwards in every case, and reports all errors.
"""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from supervisor.core.runtime.run_directory import default_run_dir
from supervisor.service.parent.reporting.runfile import read_live_run_files

signalled_run_files: list[dict[str, Any]] = []
"""The run file of the supervisor that was signalled. That supervisor may exit before the full command looks for it."""


def matching_run_files(run_dir: Path, pid: int | None, database: str | None) -> list[dict[str, Any]]:
    """Return the run files of the running supervisors that match *pid* and *database*."""
    return [
        run_file
        for run_file in read_live_run_files(run_dir)
        if pid in (None, run_file["pid"]) and database in (None, run_file.get("database"))
    ]


def signal_supervisor(args: Sequence[str]) -> None:
    """Signal the supervisor that the options in *args* select, if there is exactly one."""
    if not hasattr(signal, "SIGUSR1"):
        return
    variables = {name.upper(): value for name, value in os.environ.items() if value}
    with suppress(OSError, ValueError):  # the full command meets the same error, and explains it
        options = _parse_options(args)
        float(options.get("--timeout", 0))
        run_files = matching_run_files(
            Path(options.get("--run-dir") or variables.get("SUPERVISOR_RUN_DIR") or default_run_dir()),
            int(options["--pid"]) if "--pid" in options else None,
            options.get("--database") or variables.get("SUPERVISOR_DATABASE_NAME"),
        )
        if len(run_files) == 1 and run_files[0].get("state") != "drained":
            os.kill(run_files[0]["pid"], signal.SIGUSR1)
            signalled_run_files.extend(run_files)


def _parse_options(args: Sequence[str]) -> dict[str, str]:
    """Return the options that have values. Raises ValueError for any word that needs the real parser."""
    options, remaining = {}, iter(args)
    for arg in remaining:
        if arg not in ("--wait", "--json"):
            name, equals, value = arg.partition("=")
            if name in options:
                raise ValueError(arg)
            options[name] = value if equals else next(remaining, "")
            if name not in ("--timeout", "--pid", "--run-dir", "--database") or not options[name]:
                raise ValueError(arg)
    return options
