"""Takes the facilities away from this process, and then becomes the program."""

import ctypes
import errno
import os
import platform
import resource
import socket
import struct
import sys
from pathlib import Path

NEW_MOUNTS, NEW_USERS = 0x20000, 0x10000000
RECURSIVE, PRIVATE, READ_ONLY = 0x4000, 0x40000, 1
SET_SECCOMP, FILTER, NO_NEW_PRIVILEGES = 22, 2, 38
LOAD, AND, JUMP_IF_EQUAL, RETURN = 0x20, 0x54, 0x15, 0x06
ALLOW, ERROR = 0x7FFF0000, 0x00050000
RLIMIT_LOCKS = 10

CALLS = {  # on x86_64, on aarch64
    "prctl": (157, 167), "memfd_create": (319, 279), "waitid": (247, 95), "sched_getaffinity": (204, 123),
    "pidfd_send_signal": (424, 424), "pidfd_open": (434, 434), "landlock_create_ruleset": (444, 444),
    "seccomp": (317, 277), "socketpair": (53, 199), "prlimit": (302, 261),
}  # fmt: skip
#: Calls that are refused only for one value of their second argument: (mask, value, error).
PARTLY = {
    "socketpair": (0xF, socket.SOCK_SEQPACKET, errno.EPROTONOSUPPORT),
    "prlimit": (0xFF, RLIMIT_LOCKS, errno.EINVAL),
}

libc = ctypes.CDLL(None, use_errno=True)


class Filter(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("steps", ctypes.c_char_p))


def call(name: str, *arguments: object) -> None:
    if getattr(libc, name)(*(ctypes.c_ulong(one) if isinstance(one, int) else one for one in arguments)):
        sys.exit(f"{name}: {os.strerror(ctypes.get_errno())}")


def hide_files() -> None:
    user, group = os.geteuid(), os.getegid()
    call("unshare", NEW_MOUNTS | (NEW_USERS if user else 0))
    if user:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            Path("/proc/self", name).write_text(text)
    call("mount", None, b"/", None, RECURSIVE | PRIVATE, None)  # no other process sees the mounts below
    for place in (b"/proc", b"/sys"):
        call("mount", b"none", place, b"tmpfs", READ_ONLY, None)


def refuse_calls() -> None:
    column = ("x86_64", "aarch64").index(platform.machine())
    steps = []
    for name, numbers in CALLS.items():
        then = [(RETURN, 0, 0, ERROR | errno.ENOSYS)]
        if name in PARTLY:
            mask, value, error = PARTLY[name]
            then = [(LOAD, 0, 0, 24), (AND, 0, 0, mask), (JUMP_IF_EQUAL, 0, 1, value), (RETURN, 0, 0, ERROR | error)]
        steps += [(LOAD, 0, 0, 0), (JUMP_IF_EQUAL, 0, len(then), numbers[column]), *then]
    steps.append((RETURN, 0, 0, ALLOW))
    rules = Filter(len(steps), b"".join(struct.pack("HBBI", *step) for step in steps))
    call("prctl", NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    call("prctl", SET_SECCOMP, FILTER, ctypes.byref(rules), 0, 0)


if __name__ == "__main__":
    hide_files()
    refuse_calls()
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    places = filter(None, (str(Path(__file__).with_name("site")), os.environ.get("PYTHONPATH")))
    os.execvpe(sys.argv[1], sys.argv[1:], {**os.environ, "PYTHONPATH": os.pathsep.join(places)})
