"""Describes why a process exited, for logs, stored errors and metric labels."""

import signal
from typing import Final

from supervisor.core.runtime import exit_codes

OUT_OF_MEMORY: Final = "memory"
"""The parent killed a worker to forestall the kernel's OOM killer. This counts as a crash."""
OVER_MEMORY_LIMIT: Final = "max_memory"
"""The parent killed the process of an isolated run that exceeded its `max_memory_mb`."""

_EXIT_DESCRIPTIONS = {
    exit_codes.OK: "it exited with code 0: something in it called os._exit(0)",
    exit_codes.SOFTWARE: f"it failed with an internal error (exit code {exit_codes.SOFTWARE})",
    exit_codes.CUT: f"it exited with jobs still running (exit code {exit_codes.CUT})",
    exit_codes.CONFIG: f"it could not start (exit code {exit_codes.CONFIG})",
    None: "its exit code is unknown: the fork server was gone",
}


def crash_label(code: int | None) -> str:
    """Return the signal's name, "exit" with one of our own exit codes, or just "exit".

    This is the label of a metric, so it must have few values.
    """
    if code is None:
        return "unknown"
    if code < 0:
        try:
            return signal.Signals(-code).name
        except ValueError:
            return "signal"
    return f"exit {code}" if code in _EXIT_DESCRIPTIONS else "exit"


def describe_exit(
    number: int, pid: int, code: int | None, *, oom: bool, preempted_oom: bool = False, orderly: bool = False
) -> str:
    """Return one line that says which worker ended, by which signal or exit code, and whether memory was the reason.

    Args:
        oom: Whether the kernel has killed a process because memory ran out.
        preempted_oom: Whether the parent killed the worker before the kernel would have.
        orderly: Whether the worker had drained. Otherwise a handler may have chosen the exit code.
    """
    if code is not None and code < 0:
        try:
            name = signal.Signals(-code).name
        except ValueError:
            name = f"signal {-code}"
        description = f"killed by {name} ({-code})"
        if preempted_oom:
            description += "; the container's memory was nearly used up, and this worker had grown most"
        elif code == -signal.SIGKILL and oom:
            description += "; the kernel reports an out-of-memory kill in this control group"
    elif orderly and code == exit_codes.OK:
        description = "it exited after its last job"
    else:
        description = _EXIT_DESCRIPTIONS.get(code, f"exited with code {code}")
    return f"worker {number} (pid {pid}): {description}"
