"""Decides which extra worker a call gets, or what it has to wait for. README.md has the design.

A *pool* is a set of processes that can run the same calls. In order of preference, a call of any role gets:

    an idle process of its pool, or one that is starting
    a new process                   within the limits of its role, and if a core is free to start it
    a place in a busy process       only if it is quarantined or a suspect
    the room of another process     which is *evicted*

Isolated processes are limited by SUPERVISOR_ISOLATED_WORKERS, `max_processes`, and memory for the process and the run.
The others are *automatic*, and limited by the `Headroom`.

Always true:

* This is pure.
* A handler's last warm process is evicted only for a purpose that has no process, and cannot expect another one soon.
* Places are reserved for the *minimum* of a pool (`min_processes`). Those processes are *kept*: they are the last to be
  evicted, and only for a purpose that has no process.
* If no other isolated process is left to wait for, a run gets one whatever the memory.

Elsewhere: acting on the decisions (placement.py); measuring what is spare (extra_room.py).
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from supervisor.service.wire.worker_config import Role

CONNECTIONS: Final = 2
"""What is set aside for an extra worker: its own connection, and one for its handlers' transactions."""
LACKS_MEMORY: Final = "the container has too little free memory"
_SLOW_START_S: Final = 1.0
_UNWANTED_S: Final = 1.0  # no job waits for a process that has been idle for this long
_LONG_CALL_S: Final = 10.0  # a call that has run for this long is not expected to end soon


class Activity(Enum):
    """What a process is doing."""

    STARTING = auto()
    IDLE = auto()
    BUSY = auto()
    EXITING = auto()


class LazyHookState(Enum):
    """How far a starting process has got with the lazy hooks of its handler."""

    NOTHING = auto()
    EXPECTED = auto()
    SLOW_COMPUTING = auto()
    SLOW_WAITING = auto()


class Decision(Enum):
    """What to do for a call."""

    RUN = auto()
    START = auto()
    EVICT = auto()
    AWAIT_PROCESS = auto()  # one is starting, or will start when a core is free
    AWAIT_EXIT = auto()
    AWAIT_HOOK = auto()
    AWAIT_PLACE = auto()
    AWAIT_MAX_PROCESSES = auto()
    AWAIT_MEMORY = auto()
    AWAIT_RETRY = auto()  # the last start has failed


_PROCESS_COMES_SOON: Final = frozenset({Decision.START, Decision.EVICT, Decision.AWAIT_PROCESS, Decision.AWAIT_EXIT})
_SLOW_LOADING: Final = (LazyHookState.SLOW_COMPUTING, LazyHookState.SLOW_WAITING)


class Headroom(NamedTuple):
    """What a supervisor has left for automatic extra workers.

    Attributes:
        places: How many more its setting allows.
        connections: How many more the manual's formula allows.
        memory: For how many more workers its container has memory. Infinite without a limit.
        reserved: How much of that memory isolated runs have reserved.
    """

    places: int
    connections: int
    memory: float
    reserved: float = 0.0


class CallRequirements(NamedTuple):
    """What a call of so many *jobs* needs.

    Attributes:
        is_measured: Whether a process of its pool has been measured. Until then, *process_bytes* is a lower bound.
        loads: Whether a new process would call lazy hooks.
        is_paused: Whether no process of its pool may be started at present.
        joins: Says with which kinds it may share a process.
        has_failed: Whether the last start for its handler has failed, so that one process at a time tries again.
    """

    pool: str
    run_bytes: int = 0
    process_bytes: int = 0
    is_measured: bool = True
    max_processes: int | None = None
    role: Role = Role.ISOLATED
    priority: int = 0
    jobs: int = 1
    loads: bool = False
    is_paused: bool = False
    joins: Callable[[str], bool] = lambda _: True
    has_failed: bool = False


class PoolProcess(NamedTuple):
    """An extra worker, whose last call began or ended *for_s* ago.

    Attributes:
        is_warm: Whether it keeps what it has loaded for further runs.
        priority: That of the next job of its pool, or else of the last one.
        kinds: The kind of each of its calls.
        takes: How many calls it can hold at present.
        entries: For how many more jobs it has room next to these calls.
        is_closed: Whether it exits after these calls.
    """

    pool: str
    activity: Activity
    for_s: float = 0.0
    role: Role = Role.ISOLATED
    is_warm: bool = False
    priority: int = 0
    loading: LazyHookState = LazyHookState.NOTHING
    kinds: tuple[str, ...] = ()
    takes: int = 1
    entries: int = 0
    is_closed: bool = False

    def room_for(self, need: CallRequirements) -> int:
        """How many calls like *need* can join the calls that it has."""
        fits = need.jobs <= self.entries and all(map(need.joins, self.kinds))
        return max(0, self.takes - len(self.kinds)) if fits else 0


class KindRoom(NamedTuple):
    """So many *calls* of a kind may be claimed now, and room for more is *coming*. The first one without a process gets
    the *decision*. If the kind *is_paced*, its processes exist, but pacing lets them take no more.
    """

    calls: int
    coming: int
    decision: Decision
    is_paced: bool = False


def shortage(headroom: Headroom, *, is_first: bool) -> str | None:
    """Why an automatic extra worker may not start, or None if it may.

    Only one that *is_first* for its purpose may take the last place. It may also use reserved memory, because its jobs
    would otherwise use that memory in a regular worker.
    """
    workers_needed = 1 if is_first else 2
    if headroom.places < workers_needed:
        return "SUPERVISOR_EXTRA_WORKERS allows no more"
    if headroom.connections < workers_needed * CONNECTIONS:
        return "the other workers use the supervisor's database connections"
    if headroom.memory - (0 if is_first else headroom.reserved) < workers_needed:
        return LACKS_MEMORY
    return None


@dataclass(slots=True)
class Budget:
    """The extra workers, and what is left for more. `assign` uses it up.

    Attributes:
        limit: The most isolated processes.
        free_bytes: The container's free memory, less what running jobs and starting processes may still take.
        starts_left: How many more processes may be starting at once. Those in a lazy hook do not count.
        cores: How many processes may compute in lazy hooks at once.
        leaves_memory_to_automatic: Whether isolated runs must leave memory for the start of an automatic worker.
        assigned_indexes: The indexes of the processes that `assign` has given to calls.
        minimums: How many processes each isolated pool keeps, if any.
    """

    processes: tuple[PoolProcess, ...]
    limit: int
    free_bytes: float
    starts_left: int
    cores: int = 1
    headroom: Headroom = Headroom(0, 0, 0)  # noqa: RUF009 - a tuple
    leaves_memory_to_automatic: bool = False
    assigned_indexes: frozenset[int] = frozenset()
    minimums: Mapping[str, int] = field(default_factory=dict)

    def assign(self, need: CallRequirements) -> tuple[Decision, int]:
        """Decide for the next call in line. For RUN and EVICT, the number is the index of the process."""
        pool = self._pool(need)
        # The process that was used last goes first, so that the surplus ones become idle for long enough to exit.
        available = self._unpromised(pool, Activity.IDLE) or self._unpromised(pool, Activity.STARTING)
        own_index = available[0] if available else None
        obstacle = self._obstacle(need, pool, own_index)
        if obstacle is None and own_index is not None:
            self.free_bytes -= need.run_bytes
            self.assigned_indexes |= {own_index}
            if self.processes[own_index].activity is Activity.IDLE:
                return Decision.RUN, own_index
            is_slow = self.processes[own_index].loading in _SLOW_LOADING
            return Decision.AWAIT_HOOK if is_slow else Decision.AWAIT_PROCESS, own_index
        decision = obstacle or self._turn_to_start(need, pool)
        if decision is not Decision.START and (shared := self.process_to_share(need)) is not None:
            return Decision.RUN, shared
        if obstacle is None:
            self.starts_left -= decision is Decision.START
            self._add_starting_process(need)
        elif need.role is Role.ISOLATED and obstacle is not Decision.AWAIT_RETRY:
            return self._replace(need, pool, own_index, obstacle)
        return decision, 0

    def fill_minimum(self, need: CallRequirements) -> tuple[Decision, int] | None:
        """Decide, like `assign`, for the next process that the pool's minimum lacks. None if it lacks none."""
        pool = self._pool(need)
        if sum(not self.processes[index].is_closed for index in pool) >= self.minimums[need.pool]:
            return None
        decision = self._obstacle(need, pool, None) or self._turn_to_start(need, pool)
        if decision in (Decision.AWAIT_PLACE, Decision.AWAIT_MEMORY):
            isolated = self._with_role(Role.ISOLATED)
            if self._unpromised(isolated, Activity.EXITING):
                return Decision.AWAIT_EXIT, 0
            if idle := self._unpromised(self._not_kept(isolated), Activity.IDLE):
                self._mark_exiting(idle[-1])
                return Decision.EVICT, idle[-1]
        elif decision is Decision.START:
            self.count_prestarted([need])
        return decision, 0

    @property
    def has_only_idle_minimums(self) -> bool:
        """Whether no extra worker is going to free memory."""
        return all(process.activity is Activity.IDLE and self._is_kept(process) for process in self.processes)

    def count_prestarted(self, needs: Iterable[CallRequirements]) -> None:
        """Count new processes that no call has been promised yet."""
        promised = self.assigned_indexes
        for need in needs:
            self.starts_left -= 1
            self._add_starting_process(need._replace(run_bytes=0))
        self.assigned_indexes = promised

    def process_to_share(self, need: CallRequirements) -> int | None:
        """The busy process that a call may join: the one with the fewest calls, and then the least work to lose."""
        candidates = [index for index in self._pool(need) if self.processes[index].room_for(need)]
        return min(
            candidates, key=lambda index: (len(self.processes[index].kinds), self.processes[index].for_s), default=None
        )

    def offer(self, need: CallRequirements, slots: int) -> KindRoom:
        """The room for calls like *need*, in a supervisor with so many *slots*.

        One call may be claimed to wait for a new process. The others stay in the queue meanwhile, so that rates space
        their starts, and they can still be replaced.
        """
        trial = replace(self)
        pool = [self.processes[index] for index in self._pool(need)]
        is_starting = any(process.activity is Activity.STARTING for process in pool)
        if need.role is Role.QUARANTINE:
            calls = sum(process.room_for(need) for process in pool)
            decision = trial.assign(need)[0]
            is_paced = any(process.entries > 0 and process.activity is not Activity.STARTING for process in pool)
            coming = slots if is_paced or is_starting or decision in _PROCESS_COMES_SOON else 0
        else:
            calls, is_paced = 0, False
            while (decision := trial.assign(need)[0]) is Decision.RUN:
                calls += 1
            coming = 1 + trial._further_runs(need) if decision in _PROCESS_COMES_SOON else 0
        if not is_paced and any(process.loading in _SLOW_LOADING for process in pool):
            coming = 0
        if decision is Decision.AWAIT_PROCESS and len(pool) < self.minimums.get(need.pool, 0):
            is_starting = True  # its start needs no claim, and other supervisors may have a process for the job
        if not calls and not is_starting and decision in _PROCESS_COMES_SOON and decision is not Decision.AWAIT_EXIT:
            return KindRoom(1, max(0, coming - 1), decision, is_paced)
        return KindRoom(calls, coming, decision, is_paced)

    def eviction_candidate(self, role: Role, in_turn: Collection[int] = ()) -> int | None:
        """The process with *role* to evict for an automatic purpose that has none.

        None if one is leaving anyway, or if the best one is among the indexes *in_turn*, which have to stay for now.
        """
        indexes = self._with_role(role)
        if any(self.processes[index].is_closed and self.processes[index].for_s < _LONG_CALL_S for index in indexes):
            return None

        def cost(index: int) -> tuple[bool, bool, bool, bool, bool, int]:
            process = self.processes[index]
            is_busy = process.activity is not Activity.IDLE
            return (
                is_busy and process.for_s >= _LONG_CALL_S,
                index in in_turn,
                self._is_kept(process),
                self._is_last_warm(process),
                is_busy,
                -self._pool_size(process),
            )

        still_open = [index for index in indexes if not self.processes[index].is_closed]
        chosen = min(still_open, key=cost, default=None)  # the oldest among equals
        if chosen is None or chosen in in_turn:
            return None
        return None if len(still_open) < len(indexes) and cost(chosen)[0] else chosen

    def _obstacle(self, need: CallRequirements, pool: list[int], own_index: int | None) -> Decision | None:
        """What keeps a call from using the process at *own_index*, or a new one."""
        if own_index is None and need.is_paused:
            return Decision.AWAIT_RETRY
        if own_index is None and need.max_processes is not None and len(pool) >= need.max_processes:
            return Decision.AWAIT_MAX_PROCESSES
        if need.role is not Role.ISOLATED:
            reason = shortage(self.headroom, is_first=not pool) if own_index is None else None
            if reason is None:
                return None
            return Decision.AWAIT_MEMORY if reason == LACKS_MEMORY else Decision.AWAIT_PLACE
        others = len(self._with_role(Role.ISOLATED)) - (own_index is not None)
        if own_index is None and others + self._reserved_places(need, pool) >= self.limit:
            return Decision.AWAIT_PLACE
        cost = need.run_bytes + (need.process_bytes if own_index is None else 0)
        return Decision.AWAIT_MEMORY if cost > self.free_bytes and (others or self.leaves_memory_to_automatic) else None

    def _turn_to_start(self, need: CallRequirements, pool: list[int]) -> Decision:
        """START, unless too many processes are starting. The start of suspects is limited before they are claimed."""
        if need.role is Role.SUSPECT:
            return Decision.START
        loading = [
            process.loading
            for index, process in enumerate(self.processes if need.loads else ())
            if process.loading is not LazyHookState.NOTHING
            and (process.loading is not LazyHookState.SLOW_WAITING or index in pool)
        ]
        one_at_a_time = need.role is Role.QUARANTINE or not need.is_measured or need.has_failed
        awaits_previous_start = one_at_a_time and any(
            self.processes[index].activity is Activity.STARTING for index in pool
        )
        awaits_first_load = 0 < self.minimums.get(need.pool, 0) <= len(pool) and all(
            self.processes[index].activity is Activity.STARTING for index in pool
        )
        if awaits_previous_start or awaits_first_load or len(loading) >= self.cores:
            return Decision.AWAIT_HOOK if any(state in _SLOW_LOADING for state in loading) else Decision.AWAIT_PROCESS
        return Decision.START if self.starts_left > 0 else Decision.AWAIT_PROCESS

    def _replace(
        self, need: CallRequirements, pool: list[int], own_index: int | None, obstacle: Decision
    ) -> tuple[Decision, int]:
        """Give an isolated run the room of a process that is exiting, or can be evicted."""
        at_own_limit = obstacle is Decision.AWAIT_MAX_PROCESSES
        others = pool if at_own_limit else [index for index in self._with_role(Role.ISOLATED) if index != own_index]
        exiting = self._unpromised(others, Activity.EXITING)
        if at_own_limit and not exiting:
            return obstacle, 0
        victim = exiting[0] if exiting else self._victim(need, pool, others)
        if victim is None:
            return obstacle, 0
        if own_index is None:
            self._add_starting_process(need)
        else:
            self.free_bytes -= need.run_bytes
        self.assigned_indexes |= {victim} if own_index is None else {victim, own_index}
        self._mark_exiting(victim)
        return Decision.AWAIT_EXIT if exiting else Decision.EVICT, victim

    def _mark_exiting(self, index: int) -> None:
        leaving = self.processes[index]._replace(activity=Activity.EXITING, is_closed=True)
        self.processes = (*self.processes[:index], leaving, *self.processes[index + 1 :])

    def _victim(self, need: CallRequirements, pool: list[int], others: list[int]) -> int | None:
        is_served = any(
            self.processes[index].activity is Activity.BUSY or index in self.assigned_indexes for index in pool
        )
        if (not_kept := self._not_kept(others)) or is_served:
            others = not_kept
        idle = self._unpromised(others, Activity.IDLE)[::-1]
        for index in idle:
            process = self.processes[index]
            # Two busy pools of one priority even out, and do not keep replacing each other's processes.
            outranks = (need.priority, len(pool) + 1) < (process.priority, self._pool_size(process))
            if (not is_served or outranks or process.for_s >= _UNWANTED_S) and not self._is_last_warm(process):
                return index
        if is_served or not idle:
            return None
        not_idle = [self.processes[index] for index in others if index not in idle]
        expects_free_process = any(
            process.for_s < _LONG_CALL_S and not self._is_last_warm(process) for process in not_idle
        )
        return None if expects_free_process else idle[0]

    def _further_runs(self, need: CallRequirements) -> int:
        """For how many more runs processes can be found at most, without waiting for the end of a run."""
        pool = self._pool(need)
        taken = {
            index
            for index in self._with_role(Role.ISOLATED)
            if self.processes[index].activity is Activity.BUSY
            or (index in self.assigned_indexes and self.processes[index].activity is not Activity.EXITING)
        }
        kept_for_others = self._reserved_places(need, pool) + sum(
            self._is_kept(process)
            for index, process in enumerate(self.processes)
            if index not in taken and index not in pool
        )
        places = self.limit - len(taken) - kept_for_others
        runs = min(places, (need.max_processes or self.limit) - len(taken.intersection(pool)))
        if self.free_bytes < math.inf:
            runs = min(runs, int(self.free_bytes // max(1, need.run_bytes + need.process_bytes)))
        return max(0, runs)

    def _add_starting_process(self, need: CallRequirements) -> None:
        self.free_bytes -= need.run_bytes + need.process_bytes
        self.assigned_indexes |= {len(self.processes)}
        loading = LazyHookState.EXPECTED if need.loads else LazyHookState.NOTHING
        self.processes += (PoolProcess(need.pool, Activity.STARTING, role=need.role, loading=loading),)

    def _pool(self, need: CallRequirements) -> list[int]:
        """The processes of its pool. A quarantined kind does not wait for those that are closed."""
        return [
            index
            for index, process in enumerate(self.processes)
            if process.pool == need.pool and process.role is need.role
            if not (process.is_closed and need.role is Role.QUARANTINE)
        ]

    def _with_role(self, role: Role) -> list[int]:
        return [index for index, process in enumerate(self.processes) if process.role is role]

    def _pool_size(self, process: PoolProcess) -> int:
        """How many processes of the same pool have started and stay."""
        return sum(
            (other.role, other.pool) == (process.role, process.pool)
            for other in self.processes
            if not other.is_closed and (other is process or other.activity is not Activity.STARTING)
        )

    def _is_last_warm(self, process: PoolProcess) -> bool:
        return process.is_warm and not process.is_closed and self._pool_size(process) == 1

    def _is_kept(self, process: PoolProcess) -> bool:
        has_minimum = process.role is Role.ISOLATED and process.pool in self.minimums
        return has_minimum and not process.is_closed and self._pool_size(process) <= self.minimums[process.pool]

    def _not_kept(self, indexes: list[int]) -> list[int]:
        return [index for index in indexes if not self._is_kept(self.processes[index])]

    def _reserved_places(self, need: CallRequirements, pool: list[int]) -> int:
        """How many processes the minimums of other pools lack. They cannot reserve the only place for this one."""
        if not self.minimums or (not pool and sum(self.minimums.values()) >= self.limit):
            return 0
        return sum(
            max(0, minimum - len(self._pool(CallRequirements(other))))
            for other, minimum in self.minimums.items()
            if other != need.pool
        )

    def _unpromised(self, candidates: Iterable[int], activity: Activity) -> list[int]:
        indexes = [
            index
            for index in candidates
            if self.processes[index].activity is activity and index not in self.assigned_indexes
        ]
        return sorted(indexes, key=lambda index: self.processes[index].for_s)


def max_quarantine_workers(regular: int) -> int:
    """For one kind: enough to use every core, and at least two, so that a hung job need not interrupt the next."""
    return max(2, regular)


def turn_s(start_s: float) -> float:
    """How long a quarantined kind keeps a worker that needed *start_s* to start, although another such kind waits."""
    return 10 * start_s


def takes_next_suspect(*, start_s: float, ran_s: float) -> bool:
    """Whether a worker that needed *start_s* to start runs another suspect, after one that ran for *ran_s*.

    A new process is better, because no earlier job can have damaged it. But a lost machine can leave hundreds of short
    suspects, and imports or start hooks can take seconds.
    """
    return start_s > max(_SLOW_START_S, ran_s)


def suspects_allowed(slots: int) -> int:
    """How many of a worker's *slots* suspects may use. One stays free for ordinary jobs, unless it is the only one."""
    return max(1, slots - 1)
