"""All jobs of a worker have one working directory. This warns if it changes, and goes back when no job is running."""

import os
from collections.abc import Collection

from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.run import Run

log = get_logger("worker")


class Directory:
    """The directory in which the worker is when this is made."""

    def __init__(self) -> None:
        self._home = self._seen = _current()
        self._repeats = LogThrottle(60.0)

    def check(self, runs: Collection[Run], *, go_back: bool = False) -> None:
        """Name *runs* if the directory has changed since the last check."""
        before, self._seen = self._seen, _current()
        if self._seen not in (before, self._home):
            named = [run.log_fields() for run in runs]
            self._repeats.tell(
                log.warning,
                "job.changed_directory",
                **(named[0] if len(named) == 1 else {"job_ids": [run.job.id for run in runs]}),
                directory=self._seen,
                reason="all jobs of a worker have one working directory, so this moves the others too",
                did="changes it back when no job is running",
                remedy="use absolute paths, and start programs with cwd=",
            )
        if go_back and self._seen != self._home:
            try:
                os.chdir(self._home)
                self._seen = self._home
            except OSError as error:
                self._repeats.tell(log.error, "directory.not_restored", reason=repr(error))


def _current() -> str:
    try:
        return os.getcwd()
    except OSError as error:  # it was removed meanwhile
        return f"unknown ({error.strerror})"
