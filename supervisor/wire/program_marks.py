"""Finds the programs that a service, a worker or a run has started, wherever they are in the tree of processes.

Each such program carries a number, its mark.

    bit 62 | 30 bits of the supervisor's id | 10 bits: the number of the worker | 22 bits: a run; 0 for none

Always true: a process without a mark gets no signal, and neither does the caller. One worker at a time has a number, so
the parent ends the programs of a dead worker before it starts the next one.

Elsewhere: how a program carries it (runtime/platform/marks.py); who gets which mark (worker/leftovers/subprocesses.py).
"""

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

from supervisor.runtime.platform.marks import keep_notes_in, way

_RUN_BITS: Final = 22
_WORKER_BITS: Final = 10
_SERVICE_BITS: Final = 30
_KILL_ROUNDS: Final = 20


def of_service(parent: int) -> range:
    """The marks of the supervisor with the id *parent*."""
    first = 1 << 62 | parent % (1 << _SERVICE_BITS) << _WORKER_BITS + _RUN_BITS
    return range(first, first + (1 << _WORKER_BITS + _RUN_BITS))


def of_worker(parent: int, number: int) -> range:
    """The marks of a worker. The first is its own, and the others are for its runs."""
    return of_service(parent)[number << _RUN_BITS : number + 1 << _RUN_BITS]


def share_through(service_dir: str) -> None:
    """Name a directory that only the processes of this service use. Some systems need it for marks."""
    keep_notes_in(Path(service_dir, "programs"))


def marked(marks: range) -> list[int]:
    """The pids of the other living processes that have one of *marks*."""
    return [pid for pid in way().marked(marks) if pid != os.getpid()]


def send(pids: list[int], number: int) -> None:
    """Send a signal to those of *pids* that still exist, and that this user may signal."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            way().send(pid, number)


def kill(marks: range) -> list[int]:
    """Kill the processes with *marks*, and those that they start meanwhile. Returns their pids."""
    killed: list[int] = []
    for _ in range(_KILL_ROUNDS):
        fresh = [pid for pid in marked(marks) if pid not in killed]
        if not fresh:
            break
        send(fresh, signal.SIGKILL)
        killed += fresh
    return killed
