"""Tells which job has changed the working directory, so that the worker goes back when that job has ended.

Changes: It wraps `os.chdir` and `os.fchdir`.

For: A worker in which the directory has changed before.

Why: A look at the directory shows neither who has changed it, nor that a second job has chosen the same one.

Without it: As after the first change, the worker goes back when all jobs that ran at that time have ended. A later job
that has chosen the same directory is then moved too.
"""

import os
import threading
from collections.abc import Callable, Collection
from typing import Any

from supervisor.patches import Patch
from supervisor.runtime.log import LogThrottle, get_logger, owner

patch = Patch(__name__)
log = get_logger("worker")


class Directory:
    """The directory of a worker, which all its jobs share."""

    def __init__(self) -> None:
        self._home = self._seen = _current()
        self._needing: set[object] = set()
        self._pid = os.getpid()
        self._turn = threading.RLock()
        self._repeats = LogThrottle(60.0)

    def run_ended(self, ended: Any, running: Collection[Any]) -> None:
        """Go back, unless one of the runs in *running* may need the new directory. Call it before another starts."""
        if not self._needing and _current() == self._seen == self._home:
            return
        with self._turn:
            if _current() not in (self._seen, self._home):
                self._changed([ended, *running])
                if patch.apply():
                    patch.wrap(os, "chdir", self._change)
                    patch.wrap(os, "fchdir", self._change)
                    os.supports_fd.add(os.chdir)
            self._needing.intersection_update(running)
            if not self._needing:
                try:
                    os.chdir(self._home)
                    self._seen = self._home
                except OSError as error:
                    self._repeats.tell(log.error, "directory.not_restored", reason=repr(error))

    def _change(self, change: Callable[..., None], /, *arguments: Any, **options: Any) -> None:
        if (run := owner()) is None or os.getpid() != self._pid:
            return change(*arguments, **options)
        with self._turn:
            change(*arguments, **options)
            return self._changed([run])

    def _changed(self, runs: list[Any]) -> None:
        self._seen = _current()
        self._needing.update(runs)
        self._repeats.tell(
            log.warning,
            "job.changed_directory",
            **(runs[0].log_fields() if len(runs) == 1 else {"job_ids": [run.job.id for run in runs]}),
            directory=self._seen,
            reason="all jobs of a worker have one working directory, so this moves the others too",
            did="changes it back when the named jobs have ended",
            remedy="use absolute paths, and start programs with cwd=",
        )


def _current() -> str:
    try:
        return os.getcwd()
    except OSError as error:  # it was removed meanwhile
        return f"unknown ({error.strerror})"
