"""Notes the temporary files and the threads that the runs of an isolated process leave behind.

Elsewhere: what the parent does about them (parent/workers/isolation/isolated_aftermath.py).
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from supervisor.wire.temporary_files import TemporaryFiles

_OWN_THREADS: Final = ("job-", "asyncio_", "supervisor-", "log-writer", "start-hook", "Dummy-")
_MOST_NAMED: Final = 10


class RunLeftovers:
    """Create this on the event loop, before the start hooks. The parent reads the list of files in *directory*."""

    def __init__(self, directory: Path) -> None:
        self._files = TemporaryFiles(directory)
        self._before: set[threading.Thread] | None = None
        # The threads of uvloop's own executor could not be told from those of the application.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(thread_name_prefix="asyncio"))

    def begin_run(self) -> None:
        """Note that a job is about to start."""
        self._files.begin_run()
        if self._before is None:
            self._before = set(threading.enumerate())

    def threads(self) -> tuple[str, ...]:
        """The names of the threads that jobs have started, and that are still alive."""
        new = () if self._before is None else set(threading.enumerate()) - self._before
        return tuple(sorted(one.name for one in new if not one.name.startswith(_OWN_THREADS))[:_MOST_NAMED])
