"""Inspects other processes, and adopts and reaps orphans.

Always true: a zombie counts as gone.
"""

import contextlib
import ctypes
import os
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Final, NamedTuple

from supervisor.core.runtime.platform import has_proc, this_process

_SET_CHILD_SUBREAPER: Final = 36
_PS_TIMEOUT_S: Final = 2.0

_adopts_orphans = False


class ProcessStatus(NamedTuple):
    """What /proc says of a process. *started* is in the kernel's ticks since the boot."""

    name: str
    ended: bool
    parent: int
    started: str


def status(pid: int) -> ProcessStatus | None:
    """Return the status of *pid*. None if there is no such process, or no /proc."""
    try:
        head, _, tail = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")
        fields = tail.split()
        ended = fields[0] in "ZX" and int(fields[17]) <= 1  # the state is that of the first thread only
        return ProcessStatus(head.partition("(")[2], ended, int(fields[1]), fields[19])
    except OSError, IndexError, ValueError:
        return None


def start_time_of(pid: int) -> str | None:
    """Return the start time of *pid*, for detecting pid reuse. None if it is gone, "" if unknown."""
    if not has_proc():
        return _ask_ps(pid, "lstart")
    process = status(pid)
    if process is None:
        return "" if os.path.exists(f"/proc/{pid}") else None  # perhaps no descriptor is left
    return None if process.ended else process.started


def command_line(pid: int) -> str | None:
    """Return the command line of *pid*. None if it has exited, "" if unknown."""
    if not has_proc():
        return _ask_ps(pid, "args")
    try:
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ")).strip() or None
    except OSError:
        return None if start_time_of(pid) is None else ""


def _ask_ps(pid: int, column: str) -> str | None:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return None
    except PermissionError:
        pass  # it belongs to another user
    try:
        result = subprocess.run(
            ["ps", "-ww", "-o", "stat=", "-o", f"{column}=", "-p", str(pid)],
            # A fixed time zone makes start times comparable, and UTF-8 preserves non-ASCII paths.
            env={"PATH": os.defpath, "TZ": "UTC", "LC_CTYPE": "en_US.UTF-8"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PS_TIMEOUT_S,
            check=True,
        )
    except OSError, subprocess.SubprocessError:
        return ""
    state, _, value = os.fsdecode(result.stdout).strip().partition(" ")
    return None if state.startswith("Z") else value.strip()


def all_pids() -> list[int]:
    """Return the pids of all visible processes. It is empty without /proc, or if no descriptor is left."""
    try:
        return [int(name) for name in os.listdir("/proc") if name.isdigit()]
    except OSError:
        return []


def children_by_parent() -> dict[int, list[int]]:
    """Return the living children of each process of `all_pids`."""
    children = defaultdict(list)
    for pid in all_pids():
        if (process := status(pid)) and not process.ended:
            children[process.parent].append(pid)
    return children


def resident_bytes(pid: int) -> int:
    """Return the resident memory, with shared pages. It is 0 for a process that has ended, and without /proc."""
    try:
        return int(Path(f"/proc/{pid}/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError, IndexError, ValueError:
        return 0


def is_computing(pid: int) -> bool:
    """Whether a thread of *pid* is running or waiting for a processor at this moment. True if that is unknown."""
    try:
        stats = [(thread / "stat").read_bytes() for thread in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:
        return True
    return any(stat.rpartition(b") ")[2].startswith(b"R") for stat in stats)


def wait_until_ended(child: int) -> None:
    """Wait for a child to exit, without reaping it. Needs Linux."""
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)


def adopt_orphans() -> None:
    """Become the subreaper for orphaned descendants. Without /proc, leave them to init."""
    global _adopts_orphans
    _adopts_orphans = has_proc() and ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0


def children_with_orphans() -> set[int] | None:
    """Return the children of the main thread, which include all adopted orphans. None if those are not known."""
    with contextlib.suppress(OSError), open(f"/proc/self/task/{os.getpid()}/children", "rb") as file:
        return set(map(int, file.read().split())) if _adopts_orphans else None
    return None


def may_have_new_orphans(earlier: set[int] | None) -> bool:
    """Whether a process may have been adopted since `children_with_orphans` returned *earlier*."""
    return earlier is None or (children := children_with_orphans()) is None or not children <= earlier


def reap_orphans(known_pids: set[int]) -> None:
    """Reap adopted processes that have ended. The owners of *known_pids* need the exit status themselves."""
    for pid in this_process.children_of_thread(os.getpid()):
        if pid not in known_pids and (process := status(pid)) and process.ended:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)
