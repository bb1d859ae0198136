"""Names a job that changes the working directory, which all jobs of a worker share, and changes it back afterwards.

Changes: It adds an audit hook. That slows each audited call, such as `id`, and so code like `copy.deepcopy`.

For: Every worker.

Why: Nothing else tells which of the running jobs has called `os.chdir`.

Without it: All later jobs of the worker run in the new directory.

Always true: when no run that has changed the directory is left, the worker is where it was before the first of them.
"""

import contextlib
import os
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from supervisor.patches import Patch
from supervisor.runtime.log import LogThrottle, get_logger

patch = Patch(__name__)
log = get_logger("worker")

moved_by: Final[set[object]] = set()
"""The runs that have changed the directory and have not ended."""
_home = os.curdir
_turn: Final = threading.RLock()
_repeats: Final = LogThrottle(60.0)


def watch(running: Callable[[], object]) -> None:
    """Note changes from now on. *running* returns the run of the calling task or thread, if it has one."""

    def audited(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "os.chdir" and (run := running()) is not None:
            _before_change(run, arguments[0])

    if patch.apply():
        sys.addaudithook(audited)


def _before_change(run: Any, directory: object) -> None:
    global _home
    with _turn:
        if not moved_by:
            with contextlib.suppress(OSError):  # it was removed; the job's own call must not fail for that
                _home = os.getcwd()
        moved_by.add(run)
    _repeats.tell(
        log.warning,
        "job.changed_directory",
        **run.log_fields(),
        directory=directory,
        reason="all jobs of a worker have one working directory, so this moves the others too",
        did="changes it back when this job has ended",
        remedy="use absolute paths, and start programs with cwd=",
    )


def run_ended(run: Any) -> None:
    """Go back, if *run* was the last one that needed another directory."""
    with _turn:
        if moved_by == {run}:
            try:
                os.chdir(_home)
            except OSError as error:
                log.error("directory.not_restored", **run.log_fields(), reason=repr(error))
        moved_by.discard(run)
