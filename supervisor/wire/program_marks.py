"""Finds the programs that a service, a worker or a run has started, wherever they are in the tree of processes.

Each such program carries a number, its mark, as the soft value of its limit RLIMIT_LOCKS. Linux does not enforce this
limit, and every child inherits it: also with an empty environment, in a new session, or after its parent has died. A
process group would not do. Programs leave it, and signals to the service's group would miss the workers.

    bit 62 | 30 bits of the supervisor's id | 10 bits: the number of the worker | 22 bits: a run; 0 for none

Always true: a process without a mark gets no signal, and neither does the caller. One worker at a time has a number, so
the parent ends the programs of a dead worker before it starts the next one.

Elsewhere: who gets which mark (worker/leftovers/programs.py).
"""

import contextlib
import os
import re
import resource
import signal
from pathlib import Path
from typing import Final

LIMIT: Final = 10  # RLIMIT_LOCKS, which the module `resource` does not name
_RUN_BITS: Final = 22
_WORKER_BITS: Final = 10
_SERVICE_BITS: Final = 30
_SHOWN: Final = re.compile(rb"Max file locks +(\d+)")
_KILL_ROUNDS: Final = 20


def of_service(parent: int) -> range:
    """The marks of the supervisor with the id *parent*."""
    first = 1 << 62 | parent % (1 << _SERVICE_BITS) << _WORKER_BITS + _RUN_BITS
    return range(first, first + (1 << _WORKER_BITS + _RUN_BITS))


def of_worker(parent: int, number: int) -> range:
    """The marks of a worker. The first is its own, and the others are for its runs."""
    return of_service(parent)[number << _RUN_BITS : number + 1 << _RUN_BITS]


def marked(marks: range) -> list[int]:
    """The pids of the other living processes that have one of *marks*."""
    try:
        pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    except OSError:  # no descriptor is left: the parent looks again when this worker has ended
        return []
    return [pid for pid in pids if _mark(pid) in marks and pid != os.getpid() and _lives(pid)]


def send(pids: list[int], number: int) -> None:
    """Send a signal to those of *pids* that still exist, and that this user may signal."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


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


def _mark(pid: int) -> int:
    try:
        return resource.prlimit(pid, LIMIT)[0]
    except PermissionError:  # a process of another user: only root may signal it
        with contextlib.suppress(OSError):
            if os.geteuid() == 0 and (shown := _SHOWN.search(Path(f"/proc/{pid}/limits").read_bytes())):
                return int(shown[1])
    except OSError:  # it has ended
        pass
    return 0


def _lives(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] not in b"ZX"
    except OSError:
        return False
