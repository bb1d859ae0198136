"""Refuses every new network connection of this process, whatever library tries to open one.

    refuse_outside_calls()      from now on, `connect` fails with "Network is unreachable", also in C libraries
    outside_calls               the addresses that Python code has tried since the list was cleared

The kernel does it (seccomp). Connections that are open already go on. It cannot be undone, and holds for threads and
processes that are started later. So call it early, in a process of its own.
"""

import ctypes
import errno
import os
import platform
import re
import struct
import sys
from typing import Any, Final

from supervisor.errors import SupervisorError

outside_calls: Final[list[str]] = []
#: How libraries report the kernel's refusal. Libraries in C do not trigger the audit hook.
_REFUSAL_TEXTS: Final = re.compile(
    rf"{os.strerror(errno.ENETUNREACH)}|name resolution|name or service not known|connection is bad"
    "|(fail(ed|ure)|unable|could ?n[o']t) (to )?connect",
    re.IGNORECASE,
)

#: For each architecture: its number in the filter, and the numbers of the system calls socket and connect.
_CALLS: Final = {"x86_64": (0xC000003E, 41, 42), "aarch64": (0xC00000B7, 198, 203)}
_IO_URING_SETUP: Final = 425  # it can open connections too
_FAMILIES: Final = (2, 10)  # IPv4, IPv6
_FOREIGN_CALLS: Final = 0x40000000  # calls of the x32 mode have numbers from here on

_LOAD, _IS, _FROM, _RETURN = 0x20, 0x15, 0x35, 0x06
_ALLOWED: Final = 0x7FFF0000
_REFUSED: Final = 0x00050000 | errno.ENETUNREACH
_SET_SECCOMP, _FILTER, _NO_NEW_PRIVILEGES = 22, 2, 38


class CannotRefuse(SupervisorError):
    """This machine cannot refuse network connections to a process."""

    def __str__(self) -> str:
        return f"outside calls cannot be refused here: {self.args[0]}"


class _Program(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("rules", ctypes.c_char_p))


def refuse_outside_calls() -> None:
    """Let every attempt of this process to open a connection fail. Raises CannotRefuse."""
    if platform.machine() not in _CALLS or sys.platform != "linux":
        raise CannotRefuse(f"it needs Linux on {' or '.join(_CALLS)}")
    rules = _rules(*_CALLS[platform.machine()])
    program = _Program(len(rules) // 8, rules)
    libc = ctypes.CDLL(None, use_errno=True)
    for words in ((_NO_NEW_PRIVILEGES, 1, 0, 0, 0), (_SET_SECCOMP, _FILTER, ctypes.byref(program), 0, 0)):
        if libc.prctl(*(ctypes.c_ulong(word) if isinstance(word, int) else word for word in words)):
            raise CannotRefuse(f"the kernel said {os.strerror(ctypes.get_errno())!r} to a seccomp filter")
    sys.addaudithook(_note)


def speaks_of_refusal(error: str) -> bool:
    """Whether *error* is what a library says if it cannot connect."""
    return _REFUSAL_TEXTS.search(error) is not None


def _rules(machine: int, socket: int, connect: int) -> bytes:
    """The filter: a list of (operation, jump if true, jump if false, value)."""
    refuse_after = [(_IS, connect), (_IS, _IO_URING_SETUP), (_FROM, _FOREIGN_CALLS)]
    rules = [(_LOAD, 0, 0, 4), (_IS, 1, 0, machine), (_RETURN, 0, 0, _REFUSED), (_LOAD, 0, 0, 0)]
    # The rules that follow these: test for `socket`, load its family, two comparisons, allow, refuse.
    rules += [(what, len(refuse_after) - n + 4, 0, value) for n, (what, value) in enumerate(refuse_after)]
    rules += [(_IS, 0, 3, socket), (_LOAD, 0, 0, 16), (_IS, 2, 0, _FAMILIES[0]), (_IS, 1, 0, _FAMILIES[1])]
    rules += [(_RETURN, 0, 0, _ALLOWED), (_RETURN, 0, 0, _REFUSED)]
    return b"".join(struct.pack("HBBI", *rule) for rule in rules)


def _note(event: str, arguments: tuple[Any, ...]) -> None:
    """Remember where Python code wants to connect to."""
    if event == "socket.getaddrinfo":
        host, port = arguments[:2]
    elif event == "socket.connect":
        host, port = arguments[1][:2] if isinstance(arguments[1], tuple) else (arguments[1], None)
    else:
        return
    text = ":".join(one.decode(errors="replace") if isinstance(one, bytes) else str(one) for one in (host, port) if one)
    if text not in outside_calls:
        outside_calls.append(text)
