"""Restores the worker's working directory after the jobs that changed it have finished.

The audit event `os.chdir` identifies the job that changes it. But an audit hook cannot be removed and is called for
every event, including each `id()`, which makes `copy.deepcopy` up to twice as slow. So a worker at first only checks
its directory when runs have ended. It attributes the first change to all running jobs, and only then installs the hook.

Always true: the directory is not restored while a job that changed it is still running.
"""

import contextvars
import os
import sys
import threading
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.service.worker.leftovers import forks
from supervisor.service.worker.leftovers.subprocesses import calling_run

log = get_logger("worker")


class WorkingDirectoryRestorer:
    """The directory of a worker, which all its jobs share."""

    def __init__(self) -> None:
        self.save_current()
        self.dependent_runs: set[object] = set()
        """The runs that may need a changed directory. Empty unless a change has been noticed."""
        self._has_audit_hook = False
        self._removed_identity: tuple[int, int] | None = None
        self._lock = threading.RLock()
        self._log_throttle = LogThrottle(60.0)

    def save_current(self) -> None:
        """Make the current directory the one to restore."""
        self._home = _current_directory()
        self._identity = _identity()

    def runs_ended(self, ended: Sequence[Any], running: Collection[Any]) -> None:
        """Restore the directory unless a run in *running* may need the new one. Call it before another run starts."""
        if not self._has_audit_hook and _current_directory() != self._home:
            if _identity() == self._identity:
                self._follow_removal()
            else:
                self._note_change([*ended, *running], _current_directory())
                self._install_audit_hook()
        if not self.dependent_runs:
            return
        with self._lock:
            self.dependent_runs.intersection_update(running)
            if not self.dependent_runs:
                try:
                    contextvars.Context().run(os.chdir, self._home)  # not attributed to any job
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

    def _install_audit_hook(self) -> None:
        def audit_hook(event: str, arguments: tuple[Any, ...]) -> None:  # Python calls a function faster than a method
            if event == "os.chdir" and not forks.in_fork and (run := calling_run()) is not None:
                self._will_change(run, arguments[0])

        self._has_audit_hook = True
        sys.addaudithook(audit_hook)

    def _will_change(self, run: object, target: str | bytes | int) -> None:
        with self._lock:
            if not self.dependent_runs:
                self.save_current()
            if run not in self.dependent_runs and os.path.isdir(target):
                path = (
                    f"descriptor {target}"
                    if isinstance(target, int)
                    else os.path.join(_current_directory(), os.fsdecode(target))
                )
                self._note_change([run], os.path.normpath(path))

    def _note_change(self, runs: list[Any], directory: str) -> None:
        self.dependent_runs.update(runs)
        self._log_throttle.emit(
            log.warning,
            "job.changed_directory",
            **(runs[0].log_fields() if len(runs) == 1 else {"job_ids": [run.job.id for run in runs]}),
            directory=directory,
            reason="all jobs of a worker share one working directory, so this change affects the other jobs too",
            did="the directory is restored when the listed jobs have finished",
            costs="this worker now has an audit hook, with which code such as copy.deepcopy takes up to twice as long",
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
