"""Refuses every change of a file by this process, except in one directory.

    refuse_file_changes(scratch)    from now on, writing, creating, renaming and deleting fail with "Permission denied"
    file_changes                    the paths that Python code has tried since the list was cleared

An audit hook refuses it to Python code. The kernel (Landlock, from Linux 5.13) also refuses it to C libraries and to
programs that are started later. Files that are open already can still be written. It cannot be undone, so call it in a
process of its own.

Elsewhere: the same for network connections (outside_calls.py).
"""

import errno
import os
import re
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

from supervisor.core.runtime.platform import sandbox, this_process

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
_WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def refuse_file_changes(scratch: str) -> bool:
    """Let every change of a file fail, except below *scratch*, which becomes the directory for temporary files.

    Returns:
        Whether the kernel does it too. If not, C libraries and other programs can still change files.
    """
    os.environ["TMPDIR"] = tempfile.tempdir = scratch
    sys.dont_write_bytecode = True
    sys.addaudithook(partial(_audit, Path(scratch).resolve()))
    return sandbox.confine_writes(scratch)


def is_blocked_file_error(error: str) -> bool:
    """Whether *error* is what a library says if it may not change a file."""
    return _REFUSAL_TEXTS.search(error) is not None


def _audit(scratch: Path, event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or (event == "open" and not arguments[2] & _WRITE_FLAGS):
        return
    for path_index, dir_fd_index in _EVENTS[event]:
        if isinstance(arguments[path_index], int):  # a file that is open already
            continue
        directory = -1 if dir_fd_index is None else arguments[dir_fd_index]
        base = this_process.path_of(directory) if directory >= 0 else ""
        path = Path(base or "", os.fsdecode(arguments[path_index]))
        if base is None and not path.is_absolute():  # it may be anywhere
            _deny(path)
        # These change a link itself, and not the file that it points to.
        path = path.parent.resolve() / path.name if event in ("os.remove", "os.rename") else path.resolve()
        if not (path.is_relative_to(scratch) or _changes_nothing(event, path)):
            _deny(path)


def _deny(path: Path) -> NoReturn:
    if str(path) not in file_changes:
        file_changes.append(str(path))
    raise PermissionError(errno.EACCES, "a dry run cannot change files", str(path))


def _changes_nothing(event: str, path: Path) -> bool:
    if event == "open":  # /dev/null, a terminal, or the pipe behind /dev/stderr
        return path.is_char_device() or this_process.is_proc_path(path)
    return os.path.lexists(path) if event == "os.mkdir" else event == "os.remove" and not os.path.lexists(path)
