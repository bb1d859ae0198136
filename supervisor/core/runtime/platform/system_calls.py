"""The Linux system calls that `os` lacks in builds of Python for older systems, such as that of conda-forge.

Each function raises OSError if the system does not have the call, or refuses it.
"""

import ctypes
import errno
import functools
import os
import sys
from typing import Final

_PIDFD_SEND_SIGNAL: Final = 424  # calls of this age have the same number on x86 and Arm
_PIDFD_OPEN: Final = 434


def pidfd_open(pid: int) -> int:
    """Return a descriptor for the process *pid*. It becomes readable when the process ends."""
    return _call("syscall", *map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))


def pidfd_send_signal(pidfd: int, signum: int) -> None:
    """Send a signal to the process of *pidfd*."""
    _call("syscall", *map(ctypes.c_long, (_PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)))


def memfd_create(name: str, flags: int) -> int:
    """Return a descriptor for a new file in memory."""
    return _call("memfd_create", os.fsencode(name), flags)


def _call(name: str, *arguments: object) -> int:
    function = getattr(_libc(), name, None) if sys.platform == "linux" else None
    if function is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    if (result := int(function(*arguments))) < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return result


@functools.cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
