"""Describes the extra workers and the needs of calls in the terms of the policy (extra_policy.py).

Suspects may share a worker once all of them have run for a while, so a short suspect does not wait for the end of long
ones. If such a shared worker dies, its jobs are suspects again, and the wait doubles. The cause therefore runs alone
for long enough in the end.

Elsewhere: acting on the policy's decisions (placement.py).
"""

import math
import time
from collections.abc import Mapping
from typing import Final

from supervisor.core.settings import Settings
from supervisor.service.parent.workers.isolation.extra_policy import (
    Activity,
    Budget,
    CallRequirements,
    LazyHookState,
    PoolProcess,
    max_quarantine_workers,
)
from supervisor.service.parent.workers.isolation.extra_processes import (
    SMALL_BOARD_ENTRIES,
    Extra,
    ExtraProcesses,
    pool_kind_of,
)
from supervisor.service.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.service.parent.workers.isolation.warm_minimums import WarmMinimums
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import ProcessNeeds
from supervisor.service.wire.worker_config import Role

_SUSPECTS_ALONE_S: Final = 10.0
_FORGET_SUSPECTS_S: Final = 600.0


class Budgets:
    """The input of the policy. The scoreboard of a quarantine worker has so many *entries*."""

    def __init__(
        self, settings: Settings, processes: ExtraProcesses, room: ExtraRoom, minimums: WarmMinimums, entries: int
    ) -> None:
        self._minimums = minimums
        self._settings = settings
        self._processes = processes
        self._room = room
        self._entries = entries
        self._process_bytes: dict[str, int] = {}  # of a new isolated process, by pool
        self._alone_s = _SUSPECTS_ALONE_S
        self._suspect_gone_at = 0.0
        processes.on_ready.add(self._on_extra_ready)
        processes.on_gone.add(self._on_extra_exit)

    def current(self, priorities: Mapping[str, int], *, automatic: bool) -> Budget:
        """The budget, whose processes are in the order of `ExtraProcesses.all`.

        Args:
            priorities: That of the next job of each isolated pool.
            automatic: Whether to measure the headroom for automatic workers.
        """
        room, extras, now = self._room, self._processes.all, time.monotonic()
        if (free_bytes := room.free_bytes()) < math.inf:
            usual_bytes = room.worker_bytes()
            excess_bytes = sum(
                max(0, self._process_bytes.get(extra.pool, 0) - usual_bytes) for extra in extras if extra.is_starting
            )
            free_bytes -= room.reserved_bytes() + excess_bytes
        suspects_are_long = all(self._has_run_long(extra, now) for extra in extras if extra.role is Role.SUSPECT)
        processes = tuple(self._describe(extra, priorities, now, suspects_share=suspects_are_long) for extra in extras)
        budget = Budget(processes, self._settings.isolated_workers, free_bytes, room.starts_left(), room.cores)
        budget.assigned_indexes = frozenset(
            index for index, extra in enumerate(extras) if extra.is_starting and extra.calls
        )
        budget.minimums = self._minimums.declared()
        if automatic:
            budget.headroom = room.headroom()
        return budget

    def requirements_for(self, role: Role, needs: ProcessNeeds, priority: int = 0, jobs: int = 1) -> CallRequirements:
        """What a call needs in a worker with *role*."""
        pool, room = pool_kind_of(role, needs), self._room
        limits = {
            Role.ISOLATED: needs.max_processes,
            Role.QUARANTINE: max_quarantine_workers(self._settings.processes),
        }
        need = CallRequirements(
            pool,
            max_processes=limits.get(role),
            role=role,
            priority=priority,
            jobs=jobs,
            loads=needs.has_lazy_hooks,
            is_paused=room.failures.paused or self._processes.hook_failures.is_paused(needs.handler),
            has_failed=needs.handler in self._processes.hook_failures.streaks,
        )
        if role is not Role.ISOLATED or not room.has_memory_limit:
            return need
        return need._replace(
            run_bytes=(needs.max_memory_mb or 0) * 2**20,
            process_bytes=self._process_bytes.get(pool) or room.worker_bytes(),
            is_measured=pool in self._process_bytes or not needs.has_lazy_hooks,
        )

    def _describe(
        self, extra: Extra, priorities: Mapping[str, int], now: float, *, suspects_share: bool
    ) -> PoolProcess:
        is_open, is_starting = extra.accepts_calls, extra.is_starting
        if is_open and is_starting:
            activity = Activity.STARTING
        elif extra.calls:
            activity = Activity.BUSY
        else:
            activity = Activity.IDLE if is_open else Activity.EXITING
        priority = priorities.get(extra.pool, extra.priority)
        loading = extra.lazy_hook_state if is_starting else LazyHookState.NOTHING
        process = PoolProcess(
            extra.pool,
            activity,
            now - extra.used_at,
            extra.role,
            extra.reuses,
            priority,
            loading,
            is_closed=not is_open,
        )
        if extra.role is Role.ISOLATED:
            return process
        calls, max_jobs = extra.calls.values(), self._settings.max_jobs
        process = process._replace(kinds=tuple(hand_over.needs.kind for hand_over in calls))
        is_blocked = extra.worker is not None and extra.worker.blocked_since is not None
        if is_blocked or any(hand_over.call.main_thread for hand_over in calls):
            return process
        if extra.role is Role.QUARANTINE:  # large batches fill a scoreboard before they fill the slots
            jobs = sum(len(hand_over.call.runs) for hand_over in calls)
            return process._replace(takes=extra.call_capacity, entries=self._entries - jobs)
        if suspects_share and (max_jobs is None or extra.jobs < max_jobs):
            return process._replace(takes=SMALL_BOARD_ENTRIES, entries=SMALL_BOARD_ENTRIES - len(calls))
        return process

    def _has_run_long(self, extra: Extra, now: float) -> bool:
        if extra.worker is None or extra.is_exiting or extra.pending_requests:
            return False
        start_times = [entry.started_ns / 1e9 for entry in extra.worker.board.started()]
        return len(start_times) >= max(1, len(extra.calls)) and now - max(start_times) >= self._alone_s

    def _on_extra_ready(self, extra: Extra, worker: WorkerProcess) -> None:
        if extra.role is Role.ISOLATED:
            self._process_bytes[extra.pool] = self._room.worker_bytes([worker])
        elif (
            self._processes.with_role(Role.SUSPECT) == [extra]
            and time.monotonic() - self._suspect_gone_at > _FORGET_SUSPECTS_S
        ):
            self._alone_s = _SUSPECTS_ALONE_S

    def _on_extra_exit(self, extra: Extra) -> None:
        if extra.role is Role.SUSPECT:
            self._suspect_gone_at = time.monotonic()
            if len(extra.calls) > 1:
                self._alone_s *= 2
