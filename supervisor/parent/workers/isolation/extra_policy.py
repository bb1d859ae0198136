"""Decides whether an extra worker may start, and where a job that must run apart goes. README.md has the design.

    an automatic extra worker starts     within SUPERVISOR_EXTRA_WORKERS, with spare connections and spare memory
    a further one for the same purpose   only if a place stays free for another purpose

    a job of a quarantined kind goes     to an empty worker of its kind; else to a new one; else to the least busy one

Always true: these are pure functions. Connections are spare if the manual's formula allows them and nobody uses them.

Elsewhere: acting on the decisions (extra_workers.py); isolated runs (isolated_policy.py);
measuring what is spare (extra_room.py).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

CONNECTIONS: Final = 2
"""What is set aside for an extra worker: its own connection, and one for its handlers' transactions."""
LACKS_MEMORY: Final = "the container has too little free memory"
_SLOW_START_S: Final = 1.0


class Headroom(NamedTuple):
    """What a supervisor has left for automatic extra workers.

    Attributes:
        places: How many more its setting allows.
        connections: How many more the formula allows.
        memory: For how many more workers its container has memory. Infinite without a limit.
    """

    places: int
    connections: int
    memory: float


def shortage(spare: Headroom, *, is_first: bool) -> str | None:
    """Why an automatic extra worker may not start, or None if it may. *is_first*: none has the same purpose."""
    wanted = 1 if is_first else 2
    if spare.places < wanted:
        return "SUPERVISOR_EXTRA_WORKERS allows no more"
    if spare.connections < wanted * CONNECTIONS:
        return "the other workers use the supervisor's database connections"
    if spare.memory < wanted:
        return LACKS_MEMORY
    return None


def host_for(loads: Sequence[int], *, may_start: bool, processes: int, most_calls: int) -> int | None:
    """Choose the worker for a call of a quarantined kind.

    A kind spreads over as many workers as there are regular ones, so that it can use every core. It gets at least two,
    so that one job that hangs need not interrupt the next.

    Args:
        loads: How many calls each of the kind's workers has.
        most_calls: How many calls one worker can run at once.

    Returns:
        An index into *loads*, `len(loads)` for a new worker, or None if the call must wait.
    """
    least = min(loads, default=most_calls)
    if least > 0 and may_start and len(loads) < max(2, processes):
        return len(loads)
    return loads.index(least) if least < most_calls else None


def takes_next_suspect(*, start_s: float, ran_s: float) -> bool:
    """Whether a worker that needed *start_s* to start runs another suspect, after one that ran for *ran_s*.

    A new process is better, because no earlier job can have damaged it. But a lost machine can leave hundreds of short
    suspects, and imports or start hooks can take seconds.
    """
    return start_s > max(_SLOW_START_S, ran_s)


def suspects_allowed(slots: int) -> int:
    """How many of a worker's *slots* suspects may use. One stays free for ordinary jobs, unless it is the only one."""
    return max(1, slots - 1)
