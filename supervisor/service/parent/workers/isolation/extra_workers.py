"""Finds an extra worker for each call that a regular worker hands over. README.md has the design.

    Offer --> claim --> HandOver --> waiting --a worker has room--> placed --TookOver--> running --CallEnded--> ended
                                        '--no worker is on its way, and half a second has passed--> sent back

Workers claim only what they were offered. So a call is sent back only if a start has failed, or claims have raced.

Always true: every HandOver is answered once, and its loan ends once, also if a process dies.

Elsewhere: choosing the worker (placement.py); its life
(extra_processes.py); lent slots (loans.py); retired workers (recycling.py).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from supervisor.core.metrics import metrics
from supervisor.core.model.bottleneck import Bottleneck
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.isolation.budgets import Budgets
from supervisor.service.parent.workers.isolation.extra_failures import FailureStreak
from supervisor.service.parent.workers.isolation.extra_policy import LACKS_MEMORY, Decision
from supervisor.service.parent.workers.isolation.extra_processes import Extra, ExtraProcesses, Request
from supervisor.service.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.service.parent.workers.isolation.loans import Loans
from supervisor.service.parent.workers.isolation.offers import Offers
from supervisor.service.parent.workers.isolation.placement import CallPlacement
from supervisor.service.parent.workers.isolation.quarantine import Quarantine
from supervisor.service.parent.workers.isolation.waiting_line import WaitingLine
from supervisor.service.parent.workers.isolation.warm_minimums import WarmMinimums
from supervisor.service.parent.workers.processes.concurrency import WorkerSlots
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import (
    CallEnded,
    HandedOver,
    HandOver,
    HandOverMessage,
    Offer,
    Retiring,
    Takes,
    TookOver,
)
from supervisor.service.wire.messages import Ready
from supervisor.service.wire.worker_config import Role

_SEND_BACK_AFTER_S: Final = 0.5
_PAUSE_AFTER_SEND_BACK_S: Final = 5.0  # or suspects that may join no worker would be claimed in a loop
_URGENT_TURN_S: Final = 2.0  # for a more urgent job to take a free process, before the suspects go on

log = get_logger("fleet")


@dataclass(slots=True)
class _LastSuspect:
    """The last call of an isolated kind, if that was a suspect."""

    priority: int
    yields_until: float


class ExtraWorkers:
    """The extra workers that take over calls."""

    def __init__(
        self, settings: Settings, fleet: Fleet, room: ExtraRoom, slots: WorkerSlots, line: WaitingLine
    ) -> None:
        self._settings = settings
        self._fleet = fleet
        self._room = room
        self._slots = slots
        self._waiting_line = line
        self.quarantine = Quarantine(settings.quarantine_s)
        self.loans = Loans(fleet)
        self.processes = processes = ExtraProcesses(settings, fleet)
        self.shortage = room.shortage
        self.on_room: Callbacks[[]] = Callbacks()
        """Called when there may be room for another suspect."""
        self.on_suspects_turn: Callbacks[[]] = Callbacks()
        """Called when the suspects of a kind may be claimed again."""
        self.minimums = WarmMinimums(settings, processes)
        budgets = Budgets(settings, processes, room, self.minimums, fleet.board_entries)
        self.placement = CallPlacement(processes, room, budgets, self.minimums)
        self._offers = Offers(fleet, self.loans, self._update)
        self._waiting_requests: list[Request] = []
        self._quarantined_kinds: tuple[str, ...] = ()
        self._suspects_wait: tuple[str, ...] = ()
        self._last_suspects: dict[str, _LastSuspect] = {}
        self._no_sharing_until = 0.0
        self._update_scheduled = False
        self._log_throttle = LogThrottle(600.0)
        self.quarantine.on_change.add(self._update)
        line.on_read.add(self._update)
        processes.on_ready.add(lambda *_: self._update_soon())
        processes.on_gone.add(self._on_extra_exit)
        fleet.on_hand_over.add(self._handle_message)
        fleet.on_ready.add(self._regular_ready)
        fleet.on_resumed.add(lambda _: self._update_soon())
        fleet.on_lazy_hook_failed.add(self._lazy_hook_failed)
        fleet.on_culprit.add(self._quarantine_culprit)
        fleet.on_possible_culprits.add(self._narrow_down)

    def count(self, role: Role) -> int:
        """How many workers with *role* exist or are being started."""
        return len(self.processes.with_role(role))

    @property
    def has_worker_for_suspect(self) -> bool:
        """Whether the next suspect needs no new worker."""
        return self.suspects_are_long or any(
            extra.accepts_calls and not extra.calls for extra in self.processes.with_role(Role.SUSPECT)
        )

    @property
    def suspects_are_long(self) -> bool:
        """Whether the next suspect should not wait for those that run."""
        is_worth_trying = self.count(Role.SUSPECT) > 0 and time.monotonic() >= self._no_sharing_until
        return is_worth_trying and self.placement.suspects_may_share()

    def bottlenecks_by_kind(self) -> dict[str, Bottleneck]:
        """The kinds whose jobs are left in the queue for lack of an extra worker, each with the cause."""
        without_room = {kind for kind, room in self.placement.offers.items() if not room.calls}
        return {kind: self.placement.bottleneck(kind) for kind, *_ in self._waiting_line.kinds if kind in without_room}

    def failed_starts(self, kind: str) -> FailureStreak:
        """The failed starts that keep the jobs of *kind* waiting, unless the regular workers are going to run them."""
        needs, failures = self.placement.isolated.get(kind), self._room.failures
        in_lazy_hook = self.processes.hook_failures.streaks.get(needs.handler if needs else kind, FailureStreak())
        if not (needs and needs.min_processes) and failures.has_fallback(is_isolated=needs is not None):
            return in_lazy_hook
        return max(in_lazy_hook, failures.streak, key=lambda streak: streak.at)

    def make_room(self) -> bool:
        """Evict a worker, so that a suspect gets its turn. Return False if there is none to wait for."""
        return self.placement.make_room("a job that must run alone after a crash")

    def check(self) -> None:
        """Do what depends on time, or on memory and connections. Call it twice a second."""
        self.quarantine.release_recovered_kinds(time.monotonic(), observed=bool(self._quarantined_kinds))
        self.processes.close_idle(self.minimums.declared())
        self.processes.watch_hooks()
        self._update()
        if self.count(Role.SUSPECT):
            self.on_room()
        self._warn_of_idle_processes()
        counts = Counter(self._fleet.extra_roles())
        for role in set(Role) - {Role.REGULAR}:
            metrics().extra_workers.labels(role).set(counts[role])

    def _warn_of_idle_processes(self) -> None:
        kinds = [kind for kind, cause in self.bottlenecks_by_kind().items() if cause is Bottleneck.EXTRA_WORKERS]
        extras = self.processes.with_role(Role.ISOLATED)
        idle = [
            extra.handler for extra in extras if extra.reuses and extra.jobs and extra.accepts_calls and not extra.calls
        ]
        if kinds and 2 * len(idle) >= len(extras) > 0:
            self._log_throttle.emit(
                log.warning,
                "isolated.processes_kept",
                kinds=kinds[:20],
                idle=idle[:20],
                reason='these kinds wait for a process, while handlers with isolated="reuse" each keep an idle one',
                remedy="raise SUPERVISOR_ISOLATED_WORKERS by the number of those handlers",
            )

    # ---- placing calls

    def _update_soon(self) -> None:
        """Update once for all the messages that have arrived together."""
        if not self._update_scheduled:
            self._update_scheduled = True
            asyncio.get_running_loop().call_soon(self._update)

    def _update(self) -> None:
        """Place the calls that wait, and offer the remaining room to the regular workers."""
        self._update_scheduled = False
        self._quarantined_kinds = self._quarantined_with_turns()
        unplaced = dict.fromkeys(self._waiting_requests, False) if self._fleet.stopping else self._place()
        now = time.monotonic()
        self._waiting_requests = [
            request
            for request, is_expected in unplaced.items()
            if is_expected or now - request.since < _SEND_BACK_AFTER_S
        ]
        rooms, suspects_waited = self.placement.offers, self._suspects_wait
        self._suspects_wait = self._kinds_whose_suspects_wait()
        offer = Offer(
            self._quarantined_kinds,
            {kind: room.calls for kind, room in rooms.items()},
            isolates=not self._room.failures.is_isolation_suspended,
            coming={kind: room.coming for kind, room in rooms.items() if room.coming},
            paced=tuple(kind for kind, room in rooms.items() if room.is_paced),
            suspects_wait=self._suspects_wait,
        )
        lacks_room = 0 in offer.room.values() or self._suspects_wait
        self._waiting_line.watch(offer.room if lacks_room and not self._fleet.stopping else ())
        self._offers.distribute(offer)
        for request in unplaced.keys() - self._waiting_requests:
            self._send_back(request)
        self.loans.announce_free_slots()  # after the offers, so that a worker knows which process has become free
        if not set(suspects_waited).issubset(self._suspects_wait):
            self.on_suspects_turn()

    def _place(self) -> dict[Request, bool]:
        slots = self._settings.processes * self._slots.count
        busy = sum(worker.load + self.loans.slots_lent_by(worker.number) for worker in self._fleet.ready())
        return self.placement.place(
            self._waiting_requests,
            self._waiting_line.kinds,
            self._quarantined_kinds,
            slots=slots,
            free_slots=slots - busy,
        )

    def _kinds_whose_suspects_wait(self) -> tuple[str, ...]:
        """One suspect of an isolated kind may wait for a process. It takes turns with more urgent jobs of its kind."""
        offers, now = self.placement.offers, time.monotonic()
        claimed = {request.hand_over.needs.kind for request in self._waiting_requests if request.hand_over.suspect}
        kinds = {
            kind
            for kind, room in offers.items()
            if kind in self.placement.isolated and not room.calls
            if kind in claimed or room.decision is Decision.AWAIT_RETRY
        }
        for kind, *_, next_priority in self._waiting_line.kinds:
            if kind in offers and (last := self._last_suspects.get(kind)) is not None and next_priority < last.priority:
                if not offers[kind].calls:
                    last.yields_until = now + _URGENT_TURN_S
                if now < last.yields_until:
                    kinds.add(kind)
        return tuple(sorted(kinds))

    def _quarantined_with_turns(self) -> tuple[str, ...]:
        """The quarantined kinds, except those that cannot expect an extra worker."""
        quarantined, failures = tuple(self.quarantine.causes), self._room.failures
        if failures.is_isolation_suspended:
            return tuple(kind for kind in quarantined if self.processes.quarantine_workers_for(kind))
        if not quarantined or failures.may_be_transient or self.count(Role.QUARANTINE) or self.count(Role.SUSPECT):
            return quarantined
        reason = self.shortage(is_first=True)
        if reason is None or (reason == LACKS_MEMORY and self._memory_will_be_freed()):
            return quarantined
        self._log_throttle.emit(
            log.warning,
            "quarantine.no_room",
            kinds=quarantined[:20],
            reason=f"no extra worker can start: {reason}",
            did="running these kinds in the regular workers until there is room",
        )
        return ()

    def _memory_will_be_freed(self) -> bool:
        return self._fleet.starting > 0 or self._room.isolated_would_free_enough()

    def _send_back(self, request: Request) -> None:
        if request.hand_over.role is Role.SUSPECT:
            self._no_sharing_until = time.monotonic() + _PAUSE_AFTER_SEND_BACK_S
        request.origin.send(HandedOver(request.hand_over.call.key, ()))
        self.loans.end(request.hand_over.call.key)

    # ---- what the fleet reports

    def _regular_ready(self, worker: WorkerProcess, message: Ready) -> None:
        self.quarantine.declare(message.kinds)
        self.placement.isolated.update((needs.kind, needs) for needs in message.isolated)
        self.minimums.declare(message.isolated)
        self._update()  # at once, because the offer must arrive before the lanes

    def _handle_message(self, worker: WorkerProcess, message: HandOverMessage) -> None:
        extra = self.processes.find(worker)
        match message:
            case HandOver(needs=needs):
                if message.role is Role.ISOLATED:
                    self.placement.isolated[needs.kind] = needs  # the worker may have found the handler only now
                    self._last_suspects.pop(needs.kind, None)
                    if message.suspect:
                        yields_until = time.monotonic() + _URGENT_TURN_S
                        self._last_suspects[needs.kind] = _LastSuspect(message.priority, yields_until)
                self.loans.begin(worker.number, message.call, suspect=message.suspect)
                self._offers.note_hand_over(worker, needs.kind)
                self._waiting_line.claimed(needs.kind, len(message.call.runs))
                self._waiting_requests.append(Request(worker, message, time.monotonic()))
                if message.suspect:
                    self._update()  # before the next suspect is asked for
            case TookOver() if extra is not None and message.call in extra.pending_requests:
                extra.pending_requests.pop(message.call).origin.send(HandedOver(message.call, message.jobs))
                return
            case CallEnded():
                self.loans.end(message.call)
                if extra is not None and (hand_over := extra.calls.get(message.call)) is not None:
                    self.quarantine.note_run_ended(hand_over.needs.kind, (job_id for job_id, _ in hand_over.call.runs))
                    self.processes.call_ended(extra, worker, message.call)
                    if hand_over.suspect:
                        self.on_room()
            case Takes() if extra is not None:
                extra.call_capacity = message.calls
            case Retiring() if extra is not None:
                self.processes.close(extra)
            case Retiring():
                self.loans.retiring(worker, message.calls)
            case _:
                pass
        self._update_soon()

    def _on_extra_exit(self, extra: Extra) -> None:
        self._update()  # before the jobs are released, so that workers do not hand them over again in vain
        for request in extra.pending_requests.values():
            self._send_back(request)
        for key in extra.calls:
            self.loans.end(key)
        self.loans.announce_free_slots()
        self.on_room()

    def _lazy_hook_failed(self, worker: WorkerProcess, reason: str, has_timed_out: bool) -> None:
        if (extra := self.processes.find(worker)) is None or worker.start_hook is None:
            return
        is_awaited = extra.calls or any(
            request.hand_over.needs.handler == extra.handler for request in self._waiting_requests
        )
        hook, needs = worker.start_hook, self.placement.isolated.get(extra.handler)
        if has_timed_out and needs is not None and needs.min_processes:
            reason = f"the start hook {hook.hook} has not returned within its timeout of {hook.limit_s:g} s"
            self.processes.hook_failures.failed(extra.handler, reason)
        elif has_timed_out and is_awaited:
            self.processes.hook_failures.timed_out(extra.handler, hook.hook or "")
        else:
            raised = worker.boot_failure.reason if worker.boot_failure is not None else ""
            self.processes.hook_failures.failed(extra.handler, raised or reason)

    def _quarantine_culprit(self, worker: WorkerProcess, kind: str, cause: str, blamed: Sequence[int]) -> None:
        if worker.role is not Role.ISOLATED and self._room.limit:
            self.quarantine.note_kill(kind, cause, time.monotonic(), blamed)

    def _narrow_down(self, worker: WorkerProcess, kinds: frozenset[str]) -> None:
        if (kind := self.quarantine.narrow_down_crashing_kind(kinds, time.monotonic())) is not None:
            self._quarantine_culprit(worker, kind, "crash", ())
