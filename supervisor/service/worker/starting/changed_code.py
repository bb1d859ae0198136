"""Warns when a worker that imports the handlers itself finds that their files have changed since the first worker.

    the first worker   imports the handlers, and records the modification time and size of each loaded file
    each later worker  compares the files with the record first, because its import may fail

Always true: the record is created atomically and never replaced. A missing record never makes a worker fail.
"""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from supervisor.core.runtime.log import get_logger

_RECORD_NAME: Final = "imported-files.json"
_MAX_LOGGED_FILES: Final = 20

logger = get_logger("worker")


@contextlib.contextmanager
def watching(service_dir: str) -> Iterator[None]:
    """Wrap the import of the handlers. Warn if their files have changed, or record them on the first import."""
    record = Path(service_dir, _RECORD_NAME)
    earlier_modules = set(sys.modules)
    with _warn_on_os_error():
        stamps = json.loads(record.read_bytes()) if record.exists() else {}
        if changed := sorted(file for file, stamp in stamps.items() if _stamp(file) != stamp):
            logger.warning(
                "worker.code_changed",
                reason=f"{len(changed)} of the handlers' {len(stamps)} files changed after the supervisor had started",
                files=changed[:_MAX_LOGGED_FILES],
                did="importing the changed files; older workers keep the old code",
                remedy="fix the files if the import fails, and restart the supervisor",
            )
    yield
    with _warn_on_os_error():
        if not record.exists():
            _write_record(record, {file: _stamp(file) for file in _files(set(sys.modules) - earlier_modules)})


def _write_record(record: Path, stamps: dict[str, list[int] | None]) -> None:
    draft = record.with_suffix(f".{os.getpid()}")
    draft.write_text(json.dumps(stamps), encoding="utf-8")
    with contextlib.suppress(FileExistsError):  # another worker was faster
        os.link(draft, record)
    draft.unlink()


def _files(modules: set[str]) -> Iterator[str]:
    for name in modules:
        with contextlib.suppress(AttributeError):  # it has no file
            file = object.__getattribute__(sys.modules.get(name), "__file__")  # does not load a lazy module
            if isinstance(file, str):
                yield file


def _stamp(file: str) -> list[int] | None:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return [status.st_mtime_ns, status.st_size]


@contextlib.contextmanager
def _warn_on_os_error() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        logger.warning(
            "worker.code_not_compared",
            reason=f"the record of the handlers' files cannot be used: {error}",
            remedy="check that SUPERVISOR_RUN_DIR is writable",
        )
