"""Blocks this process's network connections (seccomp) and file writes (Landlock). Linux only.

Neither can be undone. Both also apply to threads and processes that are started later.

Elsewhere: the caller, and its fallback for other systems (tools/rehearsal/).
"""

import ctypes
import errno
import os
import platform
import struct
import sys
from pathlib import Path
from typing import Final

#: For each architecture: its number in the filter, and the numbers of the system calls socket, connect and seccomp.
_SYSCALLS: Final = {"x86_64": (0xC000003E, 41, 42, 317), "aarch64": (0xC00000B7, 198, 203, 277)}
_IO_URING_SETUP: Final = 425  # it can open connections too
_FAMILIES: Final = (2, 10)  # IPv4, IPv6
_FIRST_X32_SYSCALL: Final = 0x40000000  # calls of the x32 mode have numbers from here on

_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_AT_LEAST, _RETURN = 0x20, 0x15, 0x35, 0x06
_ALLOWED: Final = 0x7FFF0000
_REFUSED: Final = 0x00050000 | errno.ENETUNREACH
_SET_FILTER, _ALL_THREADS, _NO_NEW_PRIVILEGES = 1, 1, 38

_SEMAPHORES: Final = "/dev/shm"  # noqa: S108 - the C library keeps the locks of multiprocessing there

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # the same on every architecture
_WRITE: Final = 1 << 1
#: By Landlock ABI version: write, remove and create (1); move (2); truncate (3).
_RIGHTS: Final = (_WRITE | 0x1FF0, 1 << 13, 1 << 14)


class _Program(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("rules", ctypes.c_char_p))


def refuse_connections() -> str | None:
    """Let every attempt to open a connection fail, in all threads. Returns None, or why that is not possible."""
    if platform.machine() not in _SYSCALLS or sys.platform != "linux":
        return f"it needs Linux on {' or '.join(_SYSCALLS)}"
    machine, socket, connect, seccomp = _SYSCALLS[platform.machine()]
    rules = _rules(machine, socket, connect)
    program = _Program(len(rules) // 8, rules)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(*map(ctypes.c_ulong, (_NO_NEW_PRIVILEGES, 1, 0, 0, 0))) or libc.syscall(
        *map(ctypes.c_long, (seccomp, _SET_FILTER, _ALL_THREADS)), ctypes.byref(program)
    ):
        return f"the kernel said {os.strerror(ctypes.get_errno())!r} to a seccomp filter"
    return None


def _rules(machine: int, socket: int, connect: int) -> bytes:
    """The filter: a list of (operation, jump if true, jump if false, value)."""
    refuse_after = [
        (_JUMP_IF_EQUAL, connect),
        (_JUMP_IF_EQUAL, _IO_URING_SETUP),
        (_JUMP_IF_AT_LEAST, _FIRST_X32_SYSCALL),
    ]
    rules = [(_LOAD, 0, 0, 4), (_JUMP_IF_EQUAL, 1, 0, machine), (_RETURN, 0, 0, _REFUSED), (_LOAD, 0, 0, 0)]
    # The rules that follow these: test for `socket`, load its family, two comparisons, allow, refuse.
    rules += [
        (operation, len(refuse_after) - index + 4, 0, value) for index, (operation, value) in enumerate(refuse_after)
    ]
    rules += [
        (_JUMP_IF_EQUAL, 0, 3, socket),
        (_LOAD, 0, 0, 16),
        (_JUMP_IF_EQUAL, 2, 0, _FAMILIES[0]),
        (_JUMP_IF_EQUAL, 1, 0, _FAMILIES[1]),
    ]
    rules += [(_RETURN, 0, 0, _ALLOWED), (_RETURN, 0, 0, _REFUSED)]
    return b"".join(struct.pack("HBBI", *rule) for rule in rules)


def confine_writes(scratch: str) -> bool:
    """Let every change of a file fail, except below *scratch*. Returns whether that is possible here."""
    return sys.platform == "linux" and _restrict(scratch)


def _restrict(scratch: str) -> bool:
    libc = ctypes.CDLL(None)

    def syscall(*args: int | bytes | None) -> int:
        return int(libc.syscall(*(ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in args)))

    version = syscall(_CREATE_RULESET, None, 0, 1)
    if version < 1:
        return False
    rights = sum(_RIGHTS[:version])
    ruleset_fd = syscall(_CREATE_RULESET, struct.pack("Q", rights), 8, 0)
    if ruleset_fd < 0:
        return False
    for path, allowed in ((scratch, rights), (_SEMAPHORES, rights), ("/dev", _WRITE)):
        if Path(path).is_dir():
            path_fd = os.open(path, os.O_PATH)
            syscall(_ADD_RULE, ruleset_fd, 1, struct.pack("=Qi", allowed, path_fd), 0)
            os.close(path_fd)
    libc.prctl(*map(ctypes.c_ulong, (_NO_NEW_PRIVILEGES, 1, 0, 0, 0)))
    restricted = syscall(_RESTRICT_SELF, ruleset_fd, 0) == 0
    os.close(ruleset_fd)
    return restricted
