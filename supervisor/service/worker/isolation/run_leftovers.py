"""Notes the temporary files and the threads that the runs of an isolated process leave behind.

Elsewhere: what the parent does about them (service/parent/workers/isolation/isolated_aftermath.py); whether the process
may run another job (fitness.py).
"""

import threading
from pathlib import Path
from typing import Final

from supervisor.service.wire.temporary_files import TemporaryFiles

_OWN_THREADS: Final = ("job-", "asyncio_", "supervisor-", "log-writer", "start-hook", "Dummy-")
_MAX_THREAD_NAMES: Final = 10


def application_threads() -> set[threading.Thread]:
    """The living threads, except those of the worker and of its event loop's executor."""
    return {thread for thread in threading.enumerate() if not thread.name.startswith(_OWN_THREADS)}


class RunLeftovers:
    """Create this before the start hooks. The parent reads the list of files in *directory*."""

    def __init__(self, directory: Path) -> None:
        self._files = TemporaryFiles(directory)
        self._initial_threads: set[threading.Thread] | None = None

    def begin_run(self) -> None:
        """Note that a job is about to start."""
        self._files.begin_run()
        if self._initial_threads is None:
            self._initial_threads = application_threads()

    def threads(self) -> tuple[str, ...]:
        """The names of the threads that jobs have started, and that are still alive."""
        new_threads = () if self._initial_threads is None else application_threads() - self._initial_threads
        return tuple(sorted(thread.name for thread in new_threads)[:_MAX_THREAD_NAMES])
