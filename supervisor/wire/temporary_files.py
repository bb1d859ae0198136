"""The list of what an isolated run has created with `tempfile`. Its parent removes these paths if the run is killed.

The run gets no temporary directory of its own, because jobs may exchange files under fixed names in the usual one.

Always true: a path is listed before it is created, and only if it is inside `tempfile.gettempdir()`. Elsewhere,
`mkstemp` often just makes a unique name for a permanent file.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from supervisor.runtime.log import get_logger

_EVENTS: Final = frozenset({"tempfile.mkstemp", "tempfile.mkdtemp"})

log = get_logger("fleet")


class TemporaryFiles:
    """Keeps the list of this process and its forks in *directory*, through Python's audit events."""

    def __init__(self, directory: Path) -> None:
        self._list = _list_of(directory, os.getpid())
        sys.addaudithook(self._heard)

    def begin_run(self) -> None:
        """Forget the files of the start hooks and of earlier runs."""
        self._list.unlink(missing_ok=True)

    def _heard(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _EVENTS:
            try:
                path = os.path.abspath(os.fsencode(arguments[0]))
                if path.startswith(os.path.join(tempfile.gettempdirb(), b"")):
                    with self._list.open("ab", buffering=0) as file:
                        file.write(path + b"\0")
            except OSError as error:  # raising it would keep the handler from creating its file
                log.warning("temporary_file.unlisted", reason=str(error), did="will not remove it if the run is killed")


def take_list(directory: Path, pid: int) -> list[Path]:
    """Return the paths of the last run of a process that has exited, and delete its list."""
    try:
        *whole, _ = _list_of(directory, pid).read_bytes().split(b"\0")
        _list_of(directory, pid).unlink()
    except OSError:  # most runs create no such file
        return []
    return [Path(os.fsdecode(path)) for path in whole]


def remove(paths: Iterable[Path]) -> None:
    """Remove those files and directories that still exist. No symbolic link is followed."""
    for path in paths:
        try:
            with suppress(FileNotFoundError):
                shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
        except OSError as error:
            log.warning("temporary_file.left", path=str(path), reason=str(error))


def _list_of(directory: Path, pid: int) -> Path:
    return directory / f"temporary-{pid}"
