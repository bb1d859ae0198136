"""Files that are made once in a run of the tests, for all of its processes."""

import atexit
import fcntl
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

_VARIABLE: Final = "TEST_SHARED_DIR"


def directory() -> Path:
    """Where these files are. The first process that asks makes it, passes it on to its children, and removes it."""
    if _VARIABLE not in os.environ:
        os.environ[_VARIABLE] = place = tempfile.mkdtemp(prefix="pgsv-shared-")
        atexit.register(shutil.rmtree, place)
    return Path(os.environ[_VARIABLE])


def made(name: str, make: Callable[[Path], object]) -> Path:
    """The directory *name*. The first caller fills it by *make*; others wait for that."""
    path = directory() / name
    with path.with_name(f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            fresh = Path(tempfile.mkdtemp(dir=directory()))
            make(fresh)
            fresh.rename(path)
    return path
