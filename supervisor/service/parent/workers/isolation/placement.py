"""Acts on the policy for extra workers: gives calls to them, starts and evicts them, and says what room is left.

An automatic worker gets its first call when it is started. An isolated run gets the first process that becomes ready.
Processes for the isolated jobs in the queue are started in advance, and so is one after each run with `isolated=True`.
Those for `min_processes` are started after the claimed calls are placed, and before any room is offered.

Always true: while a job in the queue waits for memory, no isolated job behind it is offered to the workers.

Elsewhere: the rules (extra_policy.py); their input (budgets.py, waiting_line.py); enforcing a limit (run_memory.py).
"""

import math
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from supervisor.core.db.queries.isolation import WaitingKind
from supervisor.core.model.bottleneck import Bottleneck
from supervisor.core.runtime.log import get_logger
from supervisor.service.parent.workers.isolation.budgets import Budgets
from supervisor.service.parent.workers.isolation.extra_policy import (
    LACKS_MEMORY,
    Budget,
    CallRequirements,
    Decision,
    KindRoom,
)
from supervisor.service.parent.workers.isolation.extra_processes import Extra, ExtraProcesses, Request, pool_kind_of
from supervisor.service.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.service.parent.workers.isolation.warm_minimums import WarmMinimums
from supervisor.service.wire.hand_over_messages import ProcessNeeds
from supervisor.service.wire.worker_config import Role

_SHORTAGES: Final = {
    Decision.AWAIT_PLACE: Bottleneck.EXTRA_WORKERS,
    Decision.AWAIT_MAX_PROCESSES: Bottleneck.MAX_PROCESSES,
    Decision.AWAIT_MEMORY: Bottleneck.MEMORY,
    Decision.AWAIT_RETRY: Bottleneck.FAILED_STARTS,
}
_YIELDS_FOR_S: Final = 2.0  # time for a purpose to use the memory that an eviction has freed

log = get_logger("fleet")


class CallPlacement:
    """Places the calls of one supervisor."""

    def __init__(self, processes: ExtraProcesses, room: ExtraRoom, budgets: Budgets, minimums: WarmMinimums) -> None:
        self._minimums = minimums
        self._processes = processes
        self._room = room
        self._budgets = budgets
        self._wants_standby_process = False
        self._yielding: set[Extra] = set()
        self._yields_until = 0.0
        self.isolated: dict[str, ProcessNeeds] = {}
        self.offers: dict[str, KindRoom] = {}
        """The room for each isolated or quarantined kind, as of the last `place`."""
        processes.on_gone.add(self._on_extra_exit)

    def place(
        self,
        requests: Sequence[Request],
        line: Sequence[WaitingKind],
        quarantined: Collection[str],
        *,
        slots: int,
        free_slots: int,
    ) -> dict[Request, bool]:
        """Place or prepare for *requests*, and then for the jobs in *line*.

        Returns:
            The requests that still wait, each with whether room for it is on its way.
        """
        unplaced: dict[Request, bool] = {}
        for request in requests:
            if request.hand_over.role is not Role.ISOLATED and not self._place_automatic(request, quarantined):
                unplaced[request] = False
        unplaced_kinds = {request.hand_over.needs.kind for request in unplaced}
        quarantine_only = [kind for kind in quarantined if kind not in self.isolated]
        without_worker = {kind for kind in quarantine_only if not self._processes.quarantine_workers_for(kind)}
        waiting_kinds = {*unplaced_kinds, *(waiting.kind for waiting in line)}
        if without_worker & waiting_kinds and self._room.shortage(is_first=True):
            self.make_room("a quarantined kind", taking_turns=quarantine_only)
        self.offers = {}
        if not (quarantine_only or self.isolated):
            return unplaced
        line = [waiting for waiting in line if waiting.kind in self.isolated]
        priorities = {
            pool_kind_of(Role.ISOLATED, self.isolated[waiting.kind]): waiting.priority for waiting in line[::-1]
        }
        budget = self._budgets.current(priorities, automatic=bool(quarantine_only))
        for kind in quarantine_only:
            room = budget.offer(self._budgets.requirements_for(Role.QUARANTINE, ProcessNeeds(kind, kind)), slots)
            self.offers[kind] = room._replace(calls=0) if kind in unplaced_kinds else room
        for request in unplaced:
            if request.hand_over.role is Role.QUARANTINE and (offered := self.offers.get(request.hand_over.needs.kind)):
                unplaced[request] = offered.coming > 0 or offered.decision is Decision.AWAIT_HOOK
        budget.leaves_memory_to_automatic = time.monotonic() < self._yields_until
        if (without_worker or budget.leaves_memory_to_automatic) and self._room.has_memory_limit:
            budget.free_bytes -= self._room.worker_bytes()
        isolated = [request for request in requests if request.hand_over.role is Role.ISOLATED]
        return unplaced | self._place_isolated(budget, isolated, line, slots, free_slots)

    def bottleneck(self, kind: str) -> Bottleneck:
        """Why *kind* has no room."""
        cause = _SHORTAGES.get(self.offers[kind].decision, Bottleneck.PROCESS_STARTS)
        is_specific = kind in self.isolated or cause in (Bottleneck.MEMORY, Bottleneck.FAILED_STARTS)
        return cause if is_specific else Bottleneck.QUARANTINE

    def suspects_may_share(self) -> bool:
        """Whether all suspects have run for so long that the next one may join them."""
        return (
            self._budgets.current({}, automatic=False).process_to_share(CallRequirements("", role=Role.SUSPECT))
            is not None
        )

    def make_room(self, purpose: str, taking_turns: Collection[str] = ()) -> bool:
        """Evict a worker, because an automatic *purpose* has none. Return False if there is none to wait for.

        The kinds that are *taking_turns* keep each of their workers until its turn is over.
        """
        return not self._room.failures.paused and (
            self.evict_for_memory(purpose) or self._evict_with_role(Role.QUARANTINE, purpose, taking_turns)
        )

    def evict_for_memory(self, purpose: str) -> bool:
        """Do what `make_room` does, but only with isolated processes."""
        lacks_memory = self._room.shortage(is_first=True) == LACKS_MEMORY
        return (
            lacks_memory and self._room.isolated_would_free_enough() and self._evict_with_role(Role.ISOLATED, purpose)
        )

    def _evict_with_role(self, role: Role, purpose: str, taking_turns: Collection[str] = ()) -> bool:
        extras, now = self._processes.all, time.monotonic()
        in_turn = [index for index, extra in enumerate(extras) if extra.pool in taking_turns and now < extra.turn_until]
        if (index := self._budgets.current({}, automatic=False).eviction_candidate(role, in_turn)) is not None:
            self._evict(extras[index], purpose)
        self._yielding.update(self._processes.with_role(role) if role is Role.ISOLATED else ())
        return bool(self._processes.with_role(role))

    def _evict(self, extra: Extra, purpose: str) -> None:
        log.info(
            "extra_worker.evicted",
            pid=extra.worker and extra.worker.pid,
            role=extra.role,
            kind=extra.handler,
            reason=f"its place or its memory is needed for {purpose}",
        )
        self._processes.close(extra)
        self._minimums.note_evicted(extra)

    def _place_automatic(self, request: Request, quarantined: Collection[str]) -> bool:
        budget = self._budgets.current({}, automatic=True)
        for need in self._alternatives(request, quarantined):
            decision, index = replace(budget).assign(need)
            if decision is Decision.RUN:
                self._processes.assign_call(self._processes.all[index], request)
                return True
            if decision is Decision.START:
                self._processes.assign_call(self._processes.start(need.role, request.hand_over.needs), request)
                self._yielding, self._yields_until = set(), 0.0
                return True
        return False

    def _alternatives(self, request: Request, quarantined: Collection[str]) -> list[CallRequirements]:
        """A suspect of a quarantined kind may well kill its worker, so it never shares one with another kind."""
        hand_over = request.hand_over
        with_its_kind = self._budgets.requirements_for(Role.QUARANTINE, hand_over.needs, jobs=len(hand_over.call.runs))
        if hand_over.role is Role.QUARANTINE:
            return [with_its_kind]
        alone = self._budgets.requirements_for(Role.SUSPECT, hand_over.needs)
        if hand_over.needs.kind not in quarantined:
            return [alone._replace(joins=lambda other_kind: other_kind not in quarantined)]
        return [alone._replace(joins=lambda other_kind: other_kind == hand_over.needs.kind), with_its_kind]

    def _place_isolated(
        self, budget: Budget, requests: Sequence[Request], line: Sequence[WaitingKind], slots: int, free_slots: int
    ) -> dict[Request, bool]:
        unplaced, is_blocked = {}, False
        for request in requests:
            hand_over = request.hand_over
            need = self._budgets.requirements_for(Role.ISOLATED, hand_over.needs, hand_over.priority)
            decision, index = (Decision.AWAIT_MEMORY, 0) if is_blocked else budget.assign(need)
            is_blocked = decision is Decision.AWAIT_MEMORY
            if decision is Decision.RUN:
                self._processes.assign_call(self._processes.all[index], request)
                continue
            if decision is Decision.START:
                self._processes.start(Role.ISOLATED, hand_over.needs)
            elif decision is Decision.EVICT:
                self._evict(self._processes.all[index], f"a job of kind {hand_over.needs.kind}")
            # A suspect waits here for the next process, or else its handler's backlog would always be first.
            unplaced[request] = decision not in _SHORTAGES or (hand_over.suspect and not need.is_paused)
        if not is_blocked:
            self._fill_minimums(budget)
        self._offer(budget, line, slots, is_blocked=is_blocked)
        is_suspended = self._room.failures.is_isolation_suspended
        if not is_suspended and (started := self._start_ahead(replace(budget), line, free_slots)):
            budget.count_prestarted(started)
            self._offer(budget, line, slots, is_blocked=is_blocked)
        return unplaced

    def _fill_minimums(self, budget: Budget) -> None:
        for needs in self._minimums.to_fill():
            need, decision = self._budgets.requirements_for(Role.ISOLATED, needs), Decision.START
            while decision is Decision.START and (step := budget.fill_minimum(need)) is not None:
                decision, index = step
                if decision is Decision.START:
                    self._processes.start(Role.ISOLATED, needs)
                elif decision is Decision.EVICT:
                    self._evict(self._processes.all[index], f"the min_processes of {needs.handler}")
            is_lacking = decision is Decision.AWAIT_MEMORY and budget.has_only_idle_minimums
            self._minimums.note_memory(needs.handler, is_lacking=is_lacking)

    def _offer(self, budget: Budget, line: Sequence[WaitingKind], slots: int, *, is_blocked: bool) -> None:
        waiting = {entry.kind: entry for entry in line}
        running = {
            hand_over.needs.kind
            for extra in self._processes.with_role(Role.ISOLATED)
            for hand_over in extra.calls.values()
        }
        for kind in dict.fromkeys((*waiting, *self.isolated)):
            if self._room.failures.is_isolation_suspended and not self.isolated[kind].min_processes:
                continue
            need = self._budgets.requirements_for(
                Role.ISOLATED, self.isolated[kind], waiting[kind].priority if kind in waiting else 0
            )
            self.offers[kind] = room = (
                KindRoom(0, 0, Decision.AWAIT_MEMORY) if is_blocked else budget.offer(need, slots)
            )
            # In a queue with a limit, the job may be waiting only for the running job, whose memory it then gets.
            is_due = kind in waiting and not (waiting[kind].is_limited and kind in running)
            if is_due and not room.calls and room.decision in (Decision.AWAIT_MEMORY, Decision.AWAIT_EXIT):
                is_blocked |= need.run_bytes + need.process_bytes > budget.free_bytes

    def _start_ahead(self, budget: Budget, line: Sequence[WaitingKind], free_slots: int) -> list[CallRequirements]:
        """Start processes for jobs that have not been claimed yet, and return what each is for."""
        started: list[CallRequirements] = []
        for waiting in line:
            needs, room = self.isolated[waiting.kind], self.offers[waiting.kind]
            if room.calls or room.decision in _SHORTAGES or waiting.is_limited:
                continue
            need = self._budgets.requirements_for(Role.ISOLATED, needs, waiting.priority)
            for _ in range(min(math.ceil(waiting.jobs / needs.batch), free_slots, budget.limit)):
                decision = budget.assign(need)[0] if budget.starts_left > 0 else None
                if decision is Decision.START:
                    self._processes.start(Role.ISOLATED, needs)
                    started.append(need)
                elif decision is None or decision in _SHORTAGES:
                    break
                free_slots -= 1
        wants_standby, self._wants_standby_process = self._wants_standby_process, False
        if wants_standby and not any(pool_kind_of(Role.ISOLATED, self.isolated[waiting.kind]) for waiting in line):
            generic_needs = ProcessNeeds("", "")
            need = self._budgets.requirements_for(Role.ISOLATED, generic_needs)
            if need.process_bytes <= budget.free_bytes and budget.assign(need)[0] is Decision.START:
                self._processes.start(Role.ISOLATED, generic_needs)
                started.append(need)
        return started

    def _on_extra_exit(self, extra: Extra) -> None:
        self._wants_standby_process |= extra.role is Role.ISOLATED and not extra.pool and extra.jobs > 0
        if extra in self._yielding:
            self._yielding, self._yields_until = set(), time.monotonic() + _YIELDS_FOR_S
