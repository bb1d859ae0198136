"""Restores the worker's working directory after a job has changed it.

A worker looks at its directory when runs have ended, so it cannot tell which of its jobs made a change.

Always true: the directory is not restored while any job is running.
"""

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from supervisor.core.runtime.log import LogThrottle, get_logger

log = get_logger("worker")


class WorkingDirectoryRestorer:
    """The directory of a worker, which all its jobs share."""

    def __init__(self) -> None:
        self.save_current()
        self._removed_identity: tuple[int, int] | None = None
        self._log_throttle = LogThrottle(60.0)

    def save_current(self) -> None:
        """Make the current directory the one to restore."""
        self._home = _current_directory()
        self._identity = _identity()

    def runs_ended(self, ended: Sequence[Any], running: Collection[Any]) -> None:
        """Restore the directory unless jobs are *running*. Call it before another run starts."""
        if (directory := _current_directory()) == self._home:
            return
        if _identity() == self._identity:
            self._follow_removal()
            return
        self._report_change([*ended, *running], directory)
        if not running:
            try:
                os.chdir(self._home)
            except OSError as error:
                log.error("directory.not_restored", **ended[0].log_fields(), reason=repr(error))

    def _follow_removal(self) -> None:
        """No job has left the directory: it has lost its path. Enter its successor as soon as there is one."""
        if self._removed_identity != self._identity:
            self._removed_identity = self._identity
            log.warning(
                "directory.removed",
                directory=self._home,
                reason="the worker's working directory was removed or renamed, so relative paths may fail",
                remedy="restart the supervisor; let deploys keep a directory until its supervisor has stopped",
            )
        with suppress(OSError):
            os.chdir(self._home)
            self.save_current()

    def _report_change(self, runs: list[Any], directory: str) -> None:
        self._log_throttle.emit(
            log.warning,
            "job.changed_directory",
            **(runs[0].log_fields() if len(runs) == 1 else {"job_ids": [run.job.id for run in runs]}),
            directory=directory,
            reason="all jobs of a worker share one working directory, so this change affects the other jobs too",
            did="the directory is restored as soon as this worker runs no job",
            remedy="use absolute paths, and start subprocesses with cwd=",
        )


def _identity() -> tuple[int, int] | None:
    try:
        status = os.stat(os.curdir)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _current_directory() -> str:
    try:
        return os.getcwd()
    except OSError as error:  # it was removed meanwhile
        return f"unknown ({error.strerror})"
