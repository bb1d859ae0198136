"""Refuses every change of a file by this process, except in one directory.

    refuse_file_changes(scratch)    from now on, writing, creating, renaming and deleting fail with "Permission denied"
    file_changes                    the paths that Python code has tried since the list was cleared

An audit hook refuses it to Python code. The kernel (Landlock, from Linux 5.13) also refuses it to C libraries and to
programs that are started later. Files that are open already can still be written. It cannot be undone, so call it in a
process of its own.

Elsewhere: the same for network connections (outside_calls.py).
"""

import ctypes
import errno
import os
import re
import struct
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any, Final

file_changes: Final[list[str]] = []

#: For each audit event, the places of its arguments that are changed paths, and of the directories that they start at.
_EVENTS: Final[dict[str, tuple[tuple[int, int | None], ...]]] = {
    "open": ((0, None),), "os.truncate": ((0, None),), "os.remove": ((0, 1),), "os.rmdir": ((0, 1),),
    "os.mkdir": ((0, 2),), "os.chmod": ((0, 2),), "os.chown": ((0, 3),), "os.utime": ((0, 3),),
    "os.rename": ((0, 2), (1, 3)), "os.link": ((0, 2), (1, 3)), "os.symlink": ((1, 2),),
}  # fmt: skip
#: How libraries report the kernel's refusal. SQLite has words of its own.
_REFUSAL_TEXTS: Final = re.compile(
    f"{os.strerror(errno.EACCES)}|{os.strerror(errno.EXDEV)}|unable to open database|readonly database", re.IGNORECASE
)
_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_SEMAPHORES: Final = "/dev/shm"  # noqa: S108 - the C library keeps the locks of multiprocessing there

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # the same on every architecture
_NO_NEW_PRIVILEGES: Final = 38
_WRITE: Final = 1 << 1
#: By the version of Landlock: writing, and removing and making entries; then moving them; then truncating.
_RIGHTS: Final = (_WRITE | 0x1FF0, 1 << 13, 1 << 14)


def refuse_file_changes(scratch: str) -> bool:
    """Let every change of a file fail, except below *scratch*, which becomes the directory for temporary files.

    Returns:
        Whether the kernel does it too. If not, C libraries and other programs can still change files.
    """
    os.environ["TMPDIR"] = tempfile.tempdir = scratch
    sys.dont_write_bytecode = True
    sys.addaudithook(partial(_refuse, Path(scratch).resolve()))
    return sys.platform == "linux" and _restrict(scratch)


def speaks_of_file_refusal(error: str) -> bool:
    """Whether *error* is what a library says if it may not change a file."""
    return _REFUSAL_TEXTS.search(error) is not None


def _restrict(scratch: str) -> bool:
    libc = ctypes.CDLL(None)

    def call(*words: int | bytes | None) -> int:
        return int(libc.syscall(*(ctypes.c_long(word) if isinstance(word, int) else word for word in words)))

    version = call(_CREATE_RULESET, None, 0, 1)
    if version < 1:
        return False
    rights = sum(_RIGHTS[:version])
    rules = call(_CREATE_RULESET, struct.pack("Q", rights), 8, 0)
    if rules < 0:
        return False
    for path, allowed in ((scratch, rights), (_SEMAPHORES, rights), ("/dev", _WRITE)):
        if Path(path).is_dir():
            place = os.open(path, os.O_PATH)
            call(_ADD_RULE, rules, 1, struct.pack("=Qi", allowed, place), 0)
            os.close(place)
    libc.prctl(*map(ctypes.c_ulong, (_NO_NEW_PRIVILEGES, 1, 0, 0, 0)))
    restricted = call(_RESTRICT_SELF, rules, 0) == 0
    os.close(rules)
    return restricted


def _refuse(scratch: Path, event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or (event == "open" and not arguments[2] & _WRITING):
        return
    for place, start in _EVENTS[event]:
        if isinstance(arguments[place], int):  # a file that is open already
            continue
        directory = -1 if start is None else arguments[start]
        path = Path(f"/proc/self/fd/{directory}" if directory >= 0 else "", os.fsdecode(arguments[place]))
        # These change a link itself, and not the file that it points to.
        path = path.parent.resolve() / path.name if event in ("os.remove", "os.rename") else path.resolve()
        if path.is_relative_to(scratch) or _changes_nothing(event, path):
            continue
        if str(path) not in file_changes:
            file_changes.append(str(path))
        raise PermissionError(errno.EACCES, "a rehearsal changes no file", str(path))


def _changes_nothing(event: str, path: Path) -> bool:
    if event == "open":  # /dev/null, a terminal, or the pipe behind /dev/stderr
        return path.is_char_device() or path.is_relative_to("/proc")
    return os.path.lexists(path) if event == "os.mkdir" else event == "os.remove" and not os.path.lexists(path)
