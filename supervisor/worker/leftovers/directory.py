"""Names a job that changes the working directory, and changes it back when that job has ended.

All jobs of a worker have one directory. Without this, every later job would read and write its files in another place.

Always true: when no run that has changed the directory is left, the worker is where it was before the first of them.
"""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.platform.this_process import hold_directory
from supervisor.worker.leftovers import forks
from supervisor.worker.leftovers.programs import running

if TYPE_CHECKING:
    from supervisor.worker.run import Run

log = get_logger("worker")

moved_by: Final[set[Run]] = set()
"""The runs that have changed the directory and have not ended."""
_home: int | None = None
_turn: Final = threading.RLock()
_repeats: Final[dict[str, LogThrottle]] = {}
_fchdir: Final = os.fchdir


def wrap_changes() -> None:
    """Wrap the functions that change the directory. Call it before the handlers are imported."""
    os.chdir, os.fchdir = _noting(os.chdir), _noting(os.fchdir)
    os.supports_fd.add(os.chdir)


def run_ended(run: Run) -> None:
    """Go back, if *run* was the last one that needed another directory."""
    global _home
    with _turn:
        moved_by.discard(run)
        if not moved_by and _home is not None:
            home, _home = _home, None
            try:
                _fchdir(home)
                os.close(home)
            except OSError as error:
                log.error("directory.not_restored", **run.log_fields(), reason=repr(error))


def _current() -> str:
    try:
        return os.getcwd()
    except OSError as error:  # it was removed meanwhile
        return f"unknown ({error.strerror})"


def _noting(change: Callable[..., None]) -> Any:
    @functools.wraps(change)
    def noting(*arguments: Any, **options: Any) -> None:
        global _home
        run = None if forks.inside else running()
        if run is None:
            return change(*arguments, **options)
        with _turn:
            if _home is None:
                _home = hold_directory()
            first = run not in moved_by
            moved_by.add(run)
            change(*arguments, **options)
        if first:
            _repeats.setdefault(run.job.kind, LogThrottle(60.0)).tell(
                log.warning,
                "job.changed_directory",
                **run.log_fields(),
                directory=_current(),
                reason="all jobs of a worker have one working directory, so this moves the others too",
                did="changes it back when this job has ended",
                remedy="use absolute paths, and start programs with cwd=",
            )
        return None

    return noting
