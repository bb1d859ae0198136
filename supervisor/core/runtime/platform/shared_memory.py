"""Shared memory that is freed when the last process using it exits."""

import contextlib
import os
import sys
import tempfile


def create(name: str, size: int) -> int:
    """Return a descriptor of *size* zeroed bytes, for `mmap`.

    Linux seals the size: if one process could truncate the file, the next read of another would end in a SIGBUS.
    Elsewhere it is a temporary file without a name.
    """
    if sys.platform == "linux":
        with contextlib.suppress(AttributeError, OSError):  # an older C library, or a seccomp profile
            return _sealed(name, size)
    with tempfile.TemporaryFile(prefix=name) as file:
        file.write(bytes(size))  # fail now if the disk is full, not with a SIGBUS later
        file.flush()
        return os.dup(file.fileno())


def _sealed(name: str, size: int) -> int:
    import fcntl

    fd = os.memfd_create(name, os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    try:
        os.ftruncate(fd, size)
        fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL)
    except BaseException:
        os.close(fd)
        raise
    return fd
