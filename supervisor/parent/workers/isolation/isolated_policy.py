"""Decides which process the next isolated run gets, or what it has to wait for.

A *pool* is a set of processes that can run the same jobs. In order of preference, a run gets:

    an idle process of its pool     if the memory for the run is free
    one that is starting            likewise
    a new one                       within SUPERVISOR_ISOLATED_WORKERS and `max_processes`, if memory for the process
                                    and the run is free, and if a core is free to start it
    the place of an idle process of another pool

Always true: this is pure. If no other isolated process is left to wait for, a run gets one whatever the memory.

Elsewhere: acting on the decisions (isolated_runs.py).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

_UNWANTED_S: Final = 1.0  # no job waits for a process that has been idle for this long


class Activity(Enum):
    """What a process is doing."""

    STARTING = auto()
    IDLE = auto()
    BUSY = auto()
    EXITING = auto()


class Decision(Enum):
    """What to do for a run."""

    RUN = auto()
    START = auto()
    EVICT = auto()
    AWAIT_PROCESS = auto()  # one is starting or exiting
    AWAIT_PLACE = auto()
    AWAIT_OWN_PLACE = auto()
    AWAIT_MEMORY = auto()


class RunNeed(NamedTuple):
    """What a run needs. Until a process of its pool *is_measured*, *process_bytes* is only a lower bound."""

    pool: str
    run_bytes: int
    process_bytes: int
    is_measured: bool = True
    max_processes: int | None = None


class PoolProcess(NamedTuple):
    """A process for isolated runs."""

    pool: str
    use: Activity
    idle_s: float = 0.0


@dataclass(slots=True)
class Budget:
    """What is left for isolated runs. `assign` uses it up.

    Attributes:
        free_bytes: The container's free memory, less what running jobs and starting processes may still take.
        starts: How many more processes may be starting at once.
        promised: The indexes of the processes that `assign` has given to runs.
    """

    processes: tuple[PoolProcess, ...]
    limit: int
    free_bytes: float
    starts: int
    promised: frozenset[int] = frozenset()

    def assign(self, need: RunNeed) -> tuple[Decision, int]:
        """Decide for the next run in line. For RUN and EVICT, the number is the index of the process."""
        pool = [index for index, one in enumerate(self.processes) if one.pool == need.pool]
        # The process that was used last goes first, so that the surplus ones become idle for long enough to exit.
        own = next(iter(self._unpromised(pool, Activity.IDLE) or self._unpromised(pool, Activity.STARTING)), None)
        cost = need.run_bytes + (need.process_bytes if own is None else 0)
        is_first = len(self.processes) == (own is not None)
        if own is None and need.max_processes is not None and len(pool) >= need.max_processes:
            return Decision.AWAIT_OWN_PLACE, 0
        if own is None and len(self.processes) >= self.limit:
            return self._make_room(need, own, len(pool), Decision.AWAIT_PLACE)
        if cost > self.free_bytes and not is_first:
            return self._make_room(need, own, len(pool), Decision.AWAIT_MEMORY)
        self.free_bytes -= cost
        if own is not None:
            self.promised |= {own}
            return Decision.RUN if self.processes[own].use is Activity.IDLE else Decision.AWAIT_PROCESS, own
        self.promised |= {len(self.processes)}
        self.processes += (PoolProcess(need.pool, Activity.STARTING),)
        if self.starts <= 0 or (pool and not need.is_measured):
            return Decision.AWAIT_PROCESS, 0
        self.starts -= 1
        return Decision.START, 0

    def _make_room(self, need: RunNeed, own: int | None, has: int, otherwise: Decision) -> tuple[Decision, int]:
        others = [index for index in range(len(self.processes)) if index != own]
        if exiting := self._unpromised(others, Activity.EXITING):
            self.promised |= {exiting[0]} if own is None else {exiting[0], own}
            self.free_bytes -= need.run_bytes + need.process_bytes
            return Decision.AWAIT_PROCESS, 0
        is_served = any(
            one.pool == need.pool and (one.use is Activity.BUSY or index in self.promised)
            for index, one in enumerate(self.processes)
        )
        for index in reversed(self._unpromised(others, Activity.IDLE)):
            idle = self.processes[index]
            size = sum(one.pool == idle.pool for one in self.processes)
            # Otherwise two busy pools would keep replacing each other's processes.
            if not is_served or idle.idle_s >= _UNWANTED_S or size > has + 1:
                self.promised |= {index}
                return Decision.EVICT, index
        return otherwise, 0

    def _unpromised(self, among: Iterable[int], use: Activity) -> list[int]:
        found = [index for index in among if self.processes[index].use is use and index not in self.promised]
        return sorted(found, key=lambda index: self.processes[index].idle_s)
