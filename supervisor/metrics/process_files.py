"""The files to which each process writes its metrics.

Each process writes to its own memory-mapped files. The parent adds them up for
the page, so no process has to ask another. The files are named after their *writer*
(`parent`, `forkserver`, `w0`, `w1`, ...), not after the pid. So a new worker
continues the counters of the worker that it replaces.

    make_directory   the parent calls it at its start: creates a fresh directory
    setup            each process calls it before its first value, and again after a fork
    clear_gauges     the parent calls it when a worker has died: removes the worker's current state

Metrics that users create in their handlers work in the same way. The fork server
imports the handlers after its `setup`. When a worker calls its own `setup`, these
metrics move to the worker's files. Values from processes that a handler forks are
dropped: two processes that write to one file would make counters fall.

Always true: a writer has at most four files, and a few for each gauge mode. A counter
on the page never falls while the service runs.

Elsewhere: adding the files up (page.py).
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
from pathlib import Path
from typing import Any, Final

from prometheus_client import values
from prometheus_client.mmap_dict import MmapedDict

from supervisor.errors import SettingsInvalid

PARENT: Final = "parent"
FORK_SERVER: Final = "forkserver"

_ENV: Final = "PROMETHEUS_MULTIPROC_DIR"
_WRITER_NAME = re.compile(r"[a-z][a-z0-9]*")
# Gauges of these modes show the state of a running process. Those of the other modes keep their value when it ends.
_OF_THE_LIVING = ("all", "liveall", "livemin", "livemax", "livesum", "livemostrecent")


class _Writer(str):
    """The name of a writer. It equals only itself, so that prometheus_client opens its files again after each
    `setup`."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other


_writer: _Writer | None = None
_value_class: Any = None
_lock_fds: dict[str, int] = {}


def make_directory(run_dir: Path) -> Path:
    """Create a directory for the files of this service, and remove those of services that have ended.

    The directory is locked while this process lives. A lock shows this in every container; a pid does not.

    Raises:
        SettingsInvalid: *run_dir* is not writable.
    """
    try:
        return _make_directory(run_dir)
    except OSError as error:
        reason = f"SUPERVISOR_RUN_DIR={run_dir} cannot be used ({error.strerror}): set it to a writable directory"
        raise SettingsInvalid([reason]) from error


def _make_directory(run_dir: Path) -> Path:
    import fcntl  # Windows lacks it, and imports this module for `supervisor.testing`

    run_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
    for old in run_dir.glob("metrics-*"):
        with contextlib.suppress(OSError):
            fd = os.open(old / "lock", os.O_RDWR)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(old, ignore_errors=True)
            finally:
                os.close(fd)
    # Lock the directory under another name and then rename it. So a service that starts now never finds it unlocked
    # and removes it.
    fresh = Path(tempfile.mkdtemp(prefix="new-metrics-", dir=run_dir))
    fd = os.open(fresh / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    fcntl.flock(fd, fcntl.LOCK_EX)
    directory = fresh.rename(run_dir / fresh.name.removeprefix("new-"))
    _lock_fds[str(directory)] = fd
    return directory


def remove_directory(directory: Path) -> None:
    """Remove the directory at the end of the service."""
    shutil.rmtree(directory, ignore_errors=True)
    fd = _lock_fds.pop(str(directory), None)
    if fd is not None:
        os.close(fd)


def setup_fork_server() -> None:
    """Call `setup` in the fork server, before it imports handlers. The parent's environment names the directory."""
    if directory := os.environ.get(_ENV):
        setup(directory, FORK_SERVER)


def setup(directory: str | os.PathLike[str], writer: str) -> None:
    """Write all metrics of this process to the files of *writer* in *directory*, including metrics created later.

    Only one running process may use this name. Counters continue from the previous process with it; gauges of its
    state start again.
    """
    global _writer, _value_class
    if not _WRITER_NAME.fullmatch(writer):
        raise ValueError(f"writer {writer!r}: a name is lower case letters and digits")
    os.environ[_ENV] = os.fspath(directory)
    values.MmapedDict = MmapedDict  # type: ignore[attr-defined]
    clear_gauges(directory, writer)
    _writer = _Writer(writer)
    if _value_class is None:
        _value_class = values.MultiProcessValue(lambda: _writer)  # type: ignore[no-untyped-call]
        values.ValueClass = _value_class
        os.register_at_fork(after_in_child=_drop_values)


class _Nowhere:
    """Replaces a mapped file in a process whose values are dropped."""

    def __init__(self, filename: str) -> None:
        self._values: dict[str, tuple[float, float]] = {}

    def read_value(self, key: str) -> tuple[float, float]:
        return self._values.get(key, (0.0, 0.0))

    def write_value(self, key: str, value: float, timestamp: float) -> None:
        self._values[key] = (value, timestamp)

    def close(self) -> None: ...


def _drop_values() -> None:
    """Drop the values of a forked process until it calls `setup`. A worker does so at once, a handler's child never."""
    global _writer
    values.MmapedDict = _Nowhere  # type: ignore[attr-defined,assignment]
    _writer = _Writer(_writer or FORK_SERVER)


def clear_gauges(directory: str | os.PathLike[str], writer: str) -> None:
    """Remove the gauges that show the state of a dead process of *writer*. Its counters stay."""
    for mode in _OF_THE_LIVING:
        with contextlib.suppress(FileNotFoundError):
            os.remove(os.path.join(directory, f"gauge_{mode}_{writer}.db"))


def forget(directory: str | os.PathLike[str], writer: str) -> None:
    """Remove all values of *writer*, after a process that has ended and whose values must not count."""
    for file in Path(directory).glob(f"*_{writer}.db"):
        file.unlink(missing_ok=True)
