"""Lets one of several processes run the service: some web servers start an application in each of their workers.

    try_acquire --> this process runs the service --ready--> the others run none
                --release, or death--> the next one acquires the lock

The processes of one server share a process group. They use one lock file whose name is made of that group and of
what the service would run. The kernel releases the lock when its process ends.

Always true: in doubt a process runs a service of its own. Several services share the work, so an extra one only costs
resources.
"""

import contextlib
import fcntl
import hashlib
import os
from pathlib import Path
from typing import Final

from supervisor.core.runtime.platform.this_process import pid_namespace
from supervisor.service.attached.service_process import forget_fd, hide_from_forks
lazy from supervisor.core.settings import Settings

_PREFIX: Final = "application-"
_READY: Final = b"ready"


class ServiceLock:
    """The lock that a process holds while it runs the service of *settings*."""

    def __init__(self, settings: Settings) -> None:
        identity = (settings.redacted(), os.getcwd(), pid_namespace())  # containers may share a directory
        digest = hashlib.sha256(repr(identity).encode()).hexdigest()[:16]
        self._path = Path(settings.run_dir, f"{_PREFIX}{os.getpgrp()}-{digest}")
        self._fd: int | None = None

    def try_acquire(self) -> bool:
        """Take the turn, unless another process has it. Returns whether it is ours."""
        if self._fd is not None:
            return True
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            while not self._lock():
                pass
            self._remove_stale_files()
        except BlockingIOError:
            return False
        except OSError:  # there is no place for the file: each process runs a service
            return True
        return True

    def _lock(self) -> bool:
        """Lock the file. Returns False if it was removed meanwhile, so that another one has its name."""
        fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(fd, 0)
            if not os.path.samestat(os.fstat(fd), self._path.stat()):
                raise FileNotFoundError
        except FileNotFoundError:
            os.close(fd)
            return False
        except BaseException:
            os.close(fd)
            raise
        self._fd = fd
        hide_from_forks(fd)
        return True

    def _remove_stale_files(self) -> None:
        """Remove the files of killed processes: no later process group looks for them."""
        for path in self._path.parent.glob(f"{_PREFIX}*"):
            if path != self._path:
                with contextlib.suppress(OSError), path.open("rb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    path.unlink()

    def mark_ready(self) -> None:
        """Tell the others that the service runs."""
        if self._fd is not None:
            os.pwrite(self._fd, _READY, 0)

    def is_holder_ready(self) -> bool:
        """Whether the service of the process that has the lock runs."""
        try:
            return self._path.read_bytes() == _READY
        except OSError:
            return False

    def release(self) -> None:
        """Leave the lock to the next process."""
        if self._fd is not None:
            fd, self._fd = self._fd, None
            with contextlib.suppress(OSError):
                self._path.unlink()
            forget_fd(fd)
            os.close(fd)
