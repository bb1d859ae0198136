"""A lock file that proves that a supervisor and all of its workers are gone.

If a whole container is killed, its leases stay in the database. From another machine, that looks like a lost
connection, so its jobs stay leased until the leases expire. On the same machine, a file lock can tell the difference:
every process of the supervisor holds it, and the kernel releases it when the last one has exited.

    run_dir/lifeline-<id>     The parent creates the file and takes a shared lock. Each worker takes one too, before it
                              opens a session.
    another supervisor        If it gets an exclusive lock, the first one has no process left. It kills that one's
                              leftover subprocesses, closes its sessions and removes the file.

Always true: when in doubt, a supervisor is presumed alive, and the lease decides. A file is trusted only if

    it is on a local file system         network file systems can lose locks
    it was created since the last boot   a disk may have been copied and started elsewhere
    its inode is the one recorded in it  a directory may have been copied

Process ids prove nothing here, because each container has its own. A worker that cannot lock the file opens no session:
another supervisor is about to close the sessions of its parent.

Elsewhere: closing the sessions (service/parent/maintenance/sweeper.py); the file for `supervisor drain`
(service/parent/reporting/runfile.py).
"""

import contextlib
import fcntl
import json
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from supervisor.core.runtime.platform.machine import boot_id, file_system
from supervisor.service.wire import subprocess_tags

_LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "xfs", "zfs"}
)
_PREFIX: Final = "lifeline-"


class Lifeline:
    """The lock file of the supervisor with the id *parent*; it also checks the files of others in the directory."""

    def __init__(self, run_dir: Path, parent: int) -> None:
        self._dir = run_dir
        self._path = run_dir / f"{_PREFIX}{parent}"
        self._boot_id = boot_id()
        # Supervisors that are gone, with the descriptors that hold their locks.
        self._dead_supervisors: dict[int, int] = {}
        self._own_fd: int | None = None
        self._is_trusted = False
        with contextlib.suppress(OSError):  # without a file, the lease decides
            run_dir.mkdir(parents=True, exist_ok=True)
            self._is_trusted = bool(self._boot_id) and file_system(run_dir) in _LOCAL_FILE_SYSTEMS
            if self._is_trusted:
                self._own_fd = self._create_file(parent)

    def _create_file(self, parent: int) -> int:
        temp_path = self._path.with_name(f".{self._path.name}")
        fd = os.open(temp_path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            # Lock the file before it gets the name under which others look for it.
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
            content = {"parent": parent, "boot": self._boot_id, "file": os.fstat(fd).st_ino}
            os.write(fd, json.dumps(content).encode())
            temp_path.rename(self._path)
        except BaseException:
            os.close(fd)
            temp_path.unlink(missing_ok=True)
            raise
        return fd

    def dead_supervisor_ids(self) -> list[int]:
        """The ids of the other supervisors in this directory that have no process left."""
        if self._is_trusted:
            with contextlib.suppress(OSError):
                for path in self._dir.glob(f"{_PREFIX}*"):
                    if path != self._path:
                        self._check(path)
        return list(self._dead_supervisors)

    def _check(self, path: Path) -> None:
        try:
            fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except OSError:
            return
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            # One of its processes lives, or a supervisor (perhaps this one) already holds the exclusive lock.
            os.close(fd)
            return
        try:
            content = json.loads(os.read(fd, 1000))
            parent = int(content["parent"])
            is_genuine = content["boot"] == self._boot_id and content["file"] == os.fstat(fd).st_ino
        except OSError, ValueError, KeyError, TypeError:
            is_genuine = False
        if is_genuine:
            subprocess_tags.kill(subprocess_tags.service_tags(parent))  # before their jobs run again
            self._dead_supervisors[parent] = fd
        else:
            path.unlink(missing_ok=True)
            os.close(fd)

    def forget(self, parents: Iterable[int]) -> None:
        """Remove the files of *parents*, which are gone and whose sessions are now closed."""
        for parent in parents:
            (self._dir / f"{_PREFIX}{parent}").unlink(missing_ok=True)
            os.close(self._dead_supervisors.pop(parent))

    def remove(self) -> None:
        """Remove this supervisor's own file, at a clean stop."""
        for fd in self._dead_supervisors.values():
            os.close(fd)
        self._dead_supervisors.clear()
        if self._own_fd is not None:
            with contextlib.suppress(OSError):
                self._path.unlink()
            os.close(self._own_fd)
            self._own_fd = None


def hold_lock(run_dir: Path, parent: int) -> list[int]:
    """Lock the file of the supervisor *parent* for as long as this process lives. Without such a file, do nothing.

    Returns:
        The descriptor that holds the lock, if there is one.

    Raises:
        OSError: The parent is gone, and another supervisor holds the lock. This process must not open a session.
    """
    try:
        fd = os.open(run_dir / f"{_PREFIX}{parent}", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return []
    fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    return [fd]
