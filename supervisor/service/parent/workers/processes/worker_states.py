"""The states of a worker process, as a table.

    starting --ready--> ready --drain--> draining --gone--> exited
        |                 |                 |
        '------ gone -----+---- kill -------+--> killed --gone--> exited

When a worker is gone, its exit code and the reason for its end decide what follows.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from supervisor.core.runtime import exit_codes


class ProcessState(StrEnum):
    """The state of a worker process."""

    STARTING = "starting"
    READY = "ready"
    DRAINING = "draining"
    KILLED = "killed"
    EXITED = "exited"


class ProcessEvent(StrEnum):
    """What can happen to a worker process."""

    READY = "ready"
    DRAIN = "drain"
    KILL = "kill"
    GONE = "gone"


NEXT: Final[Mapping[tuple[ProcessState, ProcessEvent], ProcessState]] = {
    (ProcessState.STARTING, ProcessEvent.READY): ProcessState.READY,
    (ProcessState.STARTING, ProcessEvent.DRAIN): ProcessState.DRAINING,
    (ProcessState.STARTING, ProcessEvent.KILL): ProcessState.KILLED,
    (ProcessState.STARTING, ProcessEvent.GONE): ProcessState.EXITED,
    (ProcessState.READY, ProcessEvent.READY): ProcessState.READY,
    (ProcessState.READY, ProcessEvent.DRAIN): ProcessState.DRAINING,
    (ProcessState.READY, ProcessEvent.KILL): ProcessState.KILLED,
    (ProcessState.READY, ProcessEvent.GONE): ProcessState.EXITED,
    (ProcessState.DRAINING, ProcessEvent.READY): ProcessState.DRAINING,  # sent before it read the request to drain
    (ProcessState.DRAINING, ProcessEvent.DRAIN): ProcessState.DRAINING,
    (ProcessState.DRAINING, ProcessEvent.KILL): ProcessState.KILLED,
    (ProcessState.DRAINING, ProcessEvent.GONE): ProcessState.EXITED,
    (ProcessState.KILLED, ProcessEvent.READY): ProcessState.KILLED,
    (ProcessState.KILLED, ProcessEvent.DRAIN): ProcessState.KILLED,
    (ProcessState.KILLED, ProcessEvent.KILL): ProcessState.KILLED,
    (ProcessState.KILLED, ProcessEvent.GONE): ProcessState.EXITED,
}


class Restart(StrEnum):
    """What to do after a worker has exited."""

    STOP_SERVICE = "stop_service"  # the next worker would fail too
    AT_ONCE = "at_once"  # it was asked to exit
    WITHIN_BUDGET = "within_budget"  # a crash: at once while the budget lasts, then with backoff


def restart(code: int | None, caused: str | None, *, orderly: bool = True) -> Restart:
    """Return what to do after a worker has ended with exit *code* (negative: a signal).

    Args:
        caused: Why the parent ended it, or None if it died by itself.
        orderly: Whether it left by itself, so that the code is one of ours. Otherwise a handler may have called
            os._exit with the same code.
    """
    if not orderly and caused is None:
        return Restart.WITHIN_BUDGET
    if code == exit_codes.CONFIG and orderly:
        return Restart.STOP_SERVICE
    # CUT means that the worker exited with jobs still running.
    if caused in ("deadline", "cancel", "recycle", "drain", "fence") or code in (exit_codes.OK, exit_codes.CUT):
        return Restart.AT_ONCE
    return Restart.WITHIN_BUDGET
