"""The list of what an isolated run has created with `tempfile`.

If the run is killed, its parent removes what would have deleted itself. Other jobs may need the rest.

The run gets no temporary directory of its own, because jobs may exchange files under fixed names in the usual one.

Always true: a path is listed before it is created, and only if it is inside `tempfile.gettempdir()`. Elsewhere,
`mkstemp` often just makes a unique name for a permanent file.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from supervisor.core.patches import self_deleting_files
from supervisor.core.runtime.log import get_logger

_AUDIT_EVENTS: Final = frozenset({"tempfile.mkstemp", "tempfile.mkdtemp"})
_SELF_DELETING: Final = b"-"  # before an absolute path
_MAX_LOGGED_PATHS: Final = 20

log = get_logger("fleet")


class TemporaryPath(NamedTuple):
    """An entry of the list."""

    path: Path
    is_self_deleting: bool


class TemporaryFiles:
    """Keeps the list of this process and its forks in *directory*, through Python's audit events."""

    def __init__(self, directory: Path) -> None:
        self._list_path = _list_path_of(directory, os.getpid())
        self_deleting_files.patch.apply()
        sys.addaudithook(self._on_audit_event)

    def begin_run(self) -> None:
        """Forget the files of the start hooks and of earlier runs."""
        self._list_path.unlink(missing_ok=True)

    def _on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _AUDIT_EVENTS:
            try:
                path = os.path.abspath(os.fsencode(arguments[0]))
                if path.startswith(os.path.join(tempfile.gettempdirb(), b"")):
                    prefix = _SELF_DELETING if self_deleting_files.is_self_deleting() else b""
                    with self._list_path.open("ab", buffering=0) as file:
                        file.write(prefix + path + b"\0")
            except OSError as error:  # raising it would keep the handler from creating its file
                log.warning("temporary_file.unlisted", reason=str(error), did="will not remove it if the run is killed")


def pop_recorded_paths(directory: Path, pid: int) -> list[TemporaryPath]:
    """Return the paths of the last run of a process that has exited, and delete its list."""
    try:
        *complete_lines, _ = _list_path_of(directory, pid).read_bytes().split(b"\0")
        _list_path_of(directory, pid).unlink()
    except OSError:  # most runs create no such file
        return []
    return [
        TemporaryPath(Path(os.fsdecode(line.removeprefix(_SELF_DELETING))), line.startswith(_SELF_DELETING))
        for line in complete_lines
    ]


def clean_up(entries: Sequence[TemporaryPath], *, job_id: int, kind: str, has_steps: bool) -> None:
    """Remove the self-deleting paths of a killed run, and log the others. A step may have recorded any of them."""
    if not has_steps:
        _remove(entry.path for entry in entries if entry.is_self_deleting)
    if kept := [str(entry.path) for entry in entries if os.path.lexists(entry.path)]:
        log.warning(
            "temporary_file.kept",
            job_id=job_id,
            kind=kind,
            count=len(kept),
            paths=kept[:_MAX_LOGGED_PATHS],
            reason="a killed run has left these, and its later steps or other jobs may need them",
            remedy="delete them if nothing does; use TemporaryDirectory for files that only one run needs",
        )


def _remove(paths: Iterable[Path]) -> None:
    """Remove those files and directories that still exist. No symbolic link is followed."""
    for path in paths:
        try:
            with suppress(FileNotFoundError):
                if path.is_dir() and not path.is_symlink():
                    shutil.rmtree(path)
                else:
                    path.unlink()
        except OSError as error:
            log.warning("temporary_file.left", path=str(path), reason=str(error))


def _list_path_of(directory: Path, pid: int) -> Path:
    return directory / f"temporary-{pid}"
