"""Gives isolated runs their processes, and says how many more of them the workers may claim.

A worker may claim a job for each idle process. If a pool has none, and none is starting, one job may be claimed to wait
for a new process. The jobs behind it stay in the queue, and their processes are started in advance. So is one process
after each run with `isolated=True`.

Always true: while a job in the queue waits for memory, no isolated job behind it is offered to the workers.

Elsewhere: the rules (isolated_policy.py); reading the queue (waiting_line.py); enforcing a limit (run_memory.py).
"""

import math
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from supervisor.db.queries.isolation import WaitingKind
from supervisor.model.bottleneck import Bottleneck
from supervisor.parent.workers.isolation.extra_processes import SMALL_BOARD, Extra, ExtraProcesses, Request
from supervisor.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.parent.workers.isolation.isolated_policy import Activity, Budget, Decision, PoolProcess, RunNeed
from supervisor.parent.workers.processes.worker_process import WorkerProcess
from supervisor.wire.hand_over_messages import ProcessNeeds
from supervisor.wire.worker_config import Role

_SHORTAGES: Final = {
    Decision.AWAIT_PLACE: Bottleneck.EXTRA_WORKERS,
    Decision.AWAIT_OWN_PLACE: Bottleneck.MAX_PROCESSES,
    Decision.AWAIT_MEMORY: Bottleneck.MEMORY,
}


class IsolatedRuns:
    """The processes of the isolated kinds. At most *limit* exist at once."""

    def __init__(self, processes: ExtraProcesses, room: ExtraRoom, limit: int) -> None:
        self._processes = processes
        self._room = room
        self._limit = limit
        self._sizes: dict[str, int] = {}  # of a new process, by pool
        self._wants_reserve = False
        self.kinds: dict[str, ProcessNeeds] = {}
        self.offers: dict[str, int] = {}
        """How many more calls of each kind may be claimed, as of the last `place`."""
        self.shortages: dict[str, Bottleneck] = {}
        """Why a kind has no offer."""
        processes.on_ready.add(self._measure)
        processes.on_gone.add(self._gone)

    def place(
        self, requests: Sequence[Request], line: Sequence[WaitingKind], *, free_slots: int, kept_bytes: int
    ) -> dict[Request, bool]:
        """Place or prepare for *requests*, and then for the jobs in *line*. Leave *kept_bytes* of memory unused.

        Returns:
            The requests that still wait, each with whether a process is on its way.
        """
        extras = self._processes.of(Role.ISOLATED)
        budget, left = self._budget(extras, kept_bytes), {}
        is_blocked = False
        for request in requests:
            needs = request.asked.needs
            decision, index = (Decision.AWAIT_MEMORY, 0) if is_blocked else budget.assign(self._need(needs))
            is_blocked = decision is Decision.AWAIT_MEMORY
            if decision is Decision.RUN:
                self._processes.give(extras[index], request)
                continue
            if decision is Decision.START:
                self._start(needs)
            elif decision is Decision.EVICT:
                self._processes.close(extras[index])
            left[request] = decision not in _SHORTAGES and not self._room.failures.paused
        line = [one for one in line if one.kind in self.kinds]
        awaited = {_pool_of(request.asked.needs) for request in left}
        self._offer(budget, line, awaited, is_blocked=is_blocked)
        if self._start_ahead(budget, line, free_slots):
            self._offer(budget, line, awaited, is_blocked=is_blocked)
        return left

    def give_way(self) -> bool:
        """Close an idle process, because another purpose lacks memory. Return False if no process exists."""
        extras = self._processes.of(Role.ISOLATED)
        uses = {extra: _use_of(extra) for extra in extras}
        if Activity.EXITING not in uses.values() and (
            idle := [extra for extra in extras if uses[extra] is Activity.IDLE]
        ):
            self._processes.close(min(idle, key=lambda extra: extra.used_at))
        return bool(extras)

    def _offer(self, budget: Budget, line: Sequence[WaitingKind], awaited: set[str], *, is_blocked: bool) -> None:
        waiting = {one.kind: one for one in line}
        running = {asked.needs.kind for one in self._processes.of(Role.ISOLATED) for asked in one.calls.values()}
        self.offers, self.shortages = {}, {}
        for kind in dict.fromkeys((*waiting, *self.kinds)):
            need, trial, count = self._need(self.kinds[kind]), replace(budget), 0
            while (decision := Decision.AWAIT_MEMORY if is_blocked else trial.assign(need)[0]) is Decision.RUN:
                count += 1
            is_starting = any(one.pool == need.pool and one.use is Activity.STARTING for one in budget.processes)
            may_wait = not (is_starting or need.pool in awaited or self._room.failures.paused)
            self.offers[kind] = count or int(may_wait and decision in (Decision.START, Decision.EVICT))
            if not self.offers[kind]:
                self.shortages[kind] = _SHORTAGES.get(decision, Bottleneck.PROCESS_STARTS)
                # In a queue with a limit, the job may be waiting only for the running job, whose memory it then gets.
                is_due = kind in waiting and not (waiting[kind].is_limited and kind in running)
                is_blocked |= (
                    is_due
                    and need.run_bytes + need.process_bytes > budget.free_bytes
                    and (decision is Decision.AWAIT_MEMORY or (decision is Decision.AWAIT_PROCESS and not is_starting))
                )

    def _start_ahead(self, budget: Budget, line: Sequence[WaitingKind], free_slots: int) -> bool:
        """Start processes for jobs that have not been claimed yet. Return whether any was started."""
        starts = budget.starts
        for one in line:
            if self.shortages.get(one.kind) is Bottleneck.PROCESS_STARTS and not one.is_limited:
                needs = self.kinds[one.kind]
                for _ in range(min(math.ceil(one.jobs / needs.batch), free_slots, self._limit)):
                    free_slots -= 1
                    if budget.starts > 0 and budget.assign(self._need(needs))[0] is Decision.START:
                        self._start(needs)
        wants_reserve, self._wants_reserve = self._wants_reserve, False
        if wants_reserve and budget.starts > 0 and not any(_pool_of(self.kinds[one.kind]) for one in line):
            need = self._need(anything := ProcessNeeds("", ""))
            if need.process_bytes <= budget.free_bytes and replace(budget).assign(need)[0] is Decision.START:
                budget.assign(need)
                self._start(anything)
        return budget.starts < starts

    def _budget(self, extras: Sequence[Extra], kept_bytes: int) -> Budget:
        now, room = time.monotonic(), self._room
        if (free := room.free_bytes()) < math.inf:
            usual = room.worker_bytes()
            larger = sum(max(0, self._sizes.get(extra.kind, 0) - usual) for extra in extras if extra.is_starting)
            free -= room.reserved_bytes() + larger + kept_bytes
        processes = tuple(PoolProcess(extra.kind, _use_of(extra), now - extra.used_at) for extra in extras)
        return Budget(processes, self._limit, free, room.starts_left())

    def _need(self, needs: ProcessNeeds) -> RunNeed:
        pool = _pool_of(needs)
        if not self._room.has_memory_limit:
            return RunNeed(pool, 0, 0, True, needs.max_processes)
        size = self._sizes.get(pool) or self._room.worker_bytes()
        is_measured = pool in self._sizes or not needs.has_lazy_hooks
        return RunNeed(pool, (needs.max_memory_mb or 0) * 2**20, size, is_measured, needs.max_processes)

    def _start(self, needs: ProcessNeeds) -> None:
        self._processes.start(
            Role.ISOLATED, needs.handler, batch=needs.batch, reuses=needs.reuses, takes_any=not _pool_of(needs)
        )

    def _measure(self, extra: Extra, worker: WorkerProcess) -> None:
        if extra.role is Role.ISOLATED:
            self._sizes[extra.kind] = self._room.worker_bytes([worker])

    def _gone(self, extra: Extra) -> None:
        self._wants_reserve |= extra.role is Role.ISOLATED and not extra.kind and extra.jobs > 0


def _pool_of(needs: ProcessNeeds) -> str:
    """The handler whose processes these jobs need. It is empty if any new process will do."""
    is_special = needs.reuses or needs.has_lazy_hooks or needs.max_processes or needs.batch > SMALL_BOARD
    return needs.handler if is_special else ""


def _use_of(extra: Extra) -> Activity:
    if extra.calls:
        return Activity.BUSY
    return Activity.EXITING if not extra.is_open else Activity.STARTING if extra.is_starting else Activity.IDLE
