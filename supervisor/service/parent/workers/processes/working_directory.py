"""Keeps the parent in a directory that exists, because `multiprocessing` cannot start a process otherwise.

A deploy may remove the directory of the old release while its supervisor is still running.
"""

import os

from supervisor.core.runtime.log import get_logger

log = get_logger("spawn")


class WorkingDirectory:
    """The directory in which the parent has started."""

    def __init__(self) -> None:
        self._path = os.getcwd()
        self._is_in_root = False

    def repair(self) -> None:
        """If it was removed, enter a new directory with the same path, or the root until there is one."""
        if _cwd_exists() and not (self._is_in_root and os.path.isdir(self._path)):
            return
        try:
            os.chdir(self._path)
            self._is_in_root = False
        except OSError:
            os.chdir(os.sep)
            self._is_in_root = True
        log.warning(
            "directory.removed",
            directory=self._path,
            reason="the supervisor's working directory was removed",
            did=f"starting new processes in {os.sep if self._is_in_root else 'the new directory with this path'}",
            remedy="restart the supervisor; let deploys keep a directory until its supervisor has stopped",
        )


def _cwd_exists() -> bool:
    try:
        os.getcwd()
    except FileNotFoundError:
        return False
    return True
