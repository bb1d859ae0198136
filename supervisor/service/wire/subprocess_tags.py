"""Finds the subprocesses of a supervisor, a worker or a run, wherever they are in the process tree.

Each subprocess carries a number, its *process tag*:

    bit 62 | 30 bits of the supervisor's id | 10 bits: the number of the worker | 22 bits: a run; 0 for none

Always true: neither the caller nor an untagged process is ever signalled. Worker numbers are reused, so the parent
kills the subprocesses of a dead worker before it starts the replacement.

Elsewhere: how a process carries its tag (core/runtime/platform/process_tags.py); assigning tags
(service/worker/leftovers/subprocesses.py).
"""

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

from supervisor.core.runtime.platform.process_tags import set_notes_directory, way

_RUN_BITS: Final = 22
_WORKER_BITS: Final = 10
_SERVICE_BITS: Final = 30
_KILL_ROUNDS: Final = 20


def service_tags(parent: int) -> range:
    """The tags of the supervisor with the id *parent*."""
    first = 1 << 62 | parent % (1 << _SERVICE_BITS) << _WORKER_BITS + _RUN_BITS
    return range(first, first + (1 << _WORKER_BITS + _RUN_BITS))


def worker_tags(parent: int, number: int) -> range:
    """The tags of a worker. The first is its own, and the others are for its runs."""
    return service_tags(parent)[number << _RUN_BITS : number + 1 << _RUN_BITS]


def set_directory(service_dir: str) -> None:
    """Set a directory that is private to this supervisor. Some platforms need it to store tags."""
    set_notes_directory(Path(service_dir, "programs"))


def find_tagged_pids(tags: range) -> list[int]:
    """The pids of the other living processes that have one of *tags*."""
    # `way` returns the implementation of tags for this platform.
    return [pid for pid in way().pids_with(tags) if pid != os.getpid()]


def send(pids: list[int], signum: int) -> None:
    """Send a signal to those of *pids* that still exist, and that this user may signal."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            way().send(pid, signum)


def kill(tags: range) -> list[int]:
    """Kill the processes with *tags*, and those that they start meanwhile. Returns their pids."""
    killed: list[int] = []
    for _ in range(_KILL_ROUNDS):
        new_pids = [pid for pid in find_tagged_pids(tags) if pid not in killed]
        if not new_pids:
            break
        send(new_pids, signal.SIGKILL)
        killed += new_pids
    return killed
