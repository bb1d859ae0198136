"""Finds an extra worker for each call that a regular worker hands over. README.md has the design.

    Offer --> claim --> HandOver --> waiting --a worker has room--> placed --TookOver--> running --CallEnded--> ended
                                        '--no worker is on its way, and half a second has passed--> sent back

Workers claim only what they were offered. So a call is sent back only if a start has failed, or claims have raced.

Always true: every HandOver is answered once, and its loan ends once, also if a process dies.

Elsewhere: choosing the worker (isolated_runs.py, quarantine_hosts.py, suspect_hosts.py); its life
(extra_processes.py); lent slots (loans.py); retired workers (recycling.py).
"""

import asyncio
import time
from collections import Counter
from typing import Final

from supervisor.metrics import metrics
from supervisor.model.bottleneck import Bottleneck
from supervisor.parent.workers.isolation.extra_policy import LACKS_MEMORY
from supervisor.parent.workers.isolation.extra_processes import Extra, ExtraProcesses, Request
from supervisor.parent.workers.isolation.extra_room import ExtraRoom
from supervisor.parent.workers.isolation.isolated_runs import IsolatedRuns
from supervisor.parent.workers.isolation.loans import Loans
from supervisor.parent.workers.isolation.offers import Offers
from supervisor.parent.workers.isolation.quarantine import Quarantine
from supervisor.parent.workers.isolation.quarantine_hosts import QuarantineHosts
from supervisor.parent.workers.isolation.suspect_hosts import SuspectHosts
from supervisor.parent.workers.isolation.waiting_line import WaitingLine
from supervisor.parent.workers.processes.concurrency import WorkerSlots
from supervisor.parent.workers.processes.fleet import Fleet
from supervisor.parent.workers.processes.worker_process import WorkerProcess
from supervisor.runtime.callbacks import Callbacks
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings
from supervisor.wire.hand_over_messages import (
    CallEnded,
    HandedOver,
    HandOver,
    HandOverMessage,
    Retiring,
    Takes,
    TookOver,
)
from supervisor.wire.messages import Ready
from supervisor.wire.worker_config import Role

_WAIT_S: Final = 0.5

log = get_logger("fleet")


class ExtraWorkers:
    """The extra workers that take over calls."""

    def __init__(
        self, settings: Settings, fleet: Fleet, room: ExtraRoom, slots: WorkerSlots, line: WaitingLine
    ) -> None:
        self._regular = settings.processes
        self._fleet = fleet
        self._room = room
        self._slots = slots
        self._line = line
        self.quarantine = Quarantine(settings.quarantine_s)
        self.loans = Loans(fleet)
        self.processes = processes = ExtraProcesses(settings, fleet)
        self.shortage = room.shortage
        self.on_room: Callbacks[[]] = Callbacks()
        """Called when there may be room for another suspect."""
        self._isolated = IsolatedRuns(processes, room, settings.isolated_workers)
        self._hosts = QuarantineHosts(processes, room, regular=settings.processes, entries=fleet.entries)
        self._suspects = SuspectHosts(processes, room, settings.max_jobs)
        self._offers = Offers(fleet, self.loans, self._update)
        self._waiting: list[Request] = []
        self._kept_apart: tuple[str, ...] = ()
        self._offered: dict[str, int] = {}
        self._is_stale = False
        self._repeats = LogThrottle(600.0)
        self.quarantine.on_change.add(self._update)
        line.on_read.add(self._update)
        processes.on_ready.add(lambda *_: self._update_soon())
        processes.on_gone.add(self._gone)
        fleet.on_hand_over.add(self._received)
        fleet.on_ready.add(self._regular_ready)
        fleet.on_culprit.add(self._blame)
        fleet.on_unproven.add(self._narrow_down)

    def count(self, role: Role) -> int:
        """How many workers with *role* exist or are being started."""
        return len(self.processes.of(role))

    @property
    def awaits_suspect(self) -> bool:
        """Whether the next suspect needs no new worker."""
        return self._suspects.has_host

    @property
    def suspects_are_long(self) -> bool:
        """Whether the next suspect should not wait for those that run."""
        return self._suspects.all_are_long

    def waits(self) -> dict[str, Bottleneck]:
        """The kinds whose jobs are left in the queue for lack of an extra worker, each with the cause."""
        found = {}
        for kind in (one.kind for one in self._line.kinds if self._offered.get(one.kind) == 0):
            if self._room.failures.paused:
                found[kind] = Bottleneck.FAILED_STARTS
            elif kind in self._isolated.shortages:
                found[kind] = self._isolated.shortages[kind]
            else:
                lacks_memory = self.shortage(is_first=not self._hosts.of(kind)) == LACKS_MEMORY
                found[kind] = Bottleneck.MEMORY if lacks_memory else Bottleneck.QUARANTINE
        return found

    def make_room(self) -> bool:
        """Close a worker, so that another purpose gets its turn. Return False if there is none to wait for."""
        if self._room.failures.paused:
            return False
        return (self.shortage(is_first=True) == LACKS_MEMORY and self._isolated.give_way()) or self._hosts.give_way()

    def look(self) -> None:
        """Do what depends on time, or on memory and connections. Call it twice a second."""
        self.quarantine.release_due(time.monotonic(), observed=bool(self._kept_apart))
        self.processes.close_idle()
        self._update()
        if self.count(Role.SUSPECT):
            self.on_room()
        counts = Counter(self._fleet.extra_roles())
        for role in set(Role) - {Role.REGULAR}:
            metrics().extra_workers.labels(role).set(counts[role])

    # ---- placing calls

    def _update_soon(self) -> None:
        """Update once for all the messages that have arrived together."""
        if not self._is_stale:
            self._is_stale = True
            asyncio.get_running_loop().call_soon(self._update)

    def _update(self) -> None:
        """Place the calls that wait, and offer the remaining room to the regular workers."""
        self._is_stale = False
        self._kept_apart = self._quarantined_with_turns()
        left = dict.fromkeys(self._waiting, False) if self._fleet.stopping else self._place()
        isolates = not self._room.failures.has_given_up
        unplaced = {request.asked.needs.kind for request in left}
        self._offered = {kind: 0 if kind in unplaced else self._hosts.offer(kind) for kind in self._kept_apart}
        self._offered |= self._isolated.offers if isolates else {}
        self._line.watch(self._offered if 0 in self._offered.values() and not self._fleet.stopping else ())
        self._offers.tell(self._offered, self._kept_apart, isolates=isolates)
        self._waiting = []
        for request, is_expected in left.items():
            if is_expected or time.monotonic() - request.since < _WAIT_S:
                self._waiting.append(request)
            else:
                self._send_back(request)

    def _place(self) -> dict[Request, bool]:
        """Return the requests that cannot be placed yet, each with whether a worker is on its way."""
        left = {}
        for request in self._waiting:
            role, kind = request.asked.role, request.asked.needs.kind
            if role is Role.SUSPECT and not self._place_suspect(request):
                left[request] = False
            elif role is Role.QUARANTINE and not self._hosts.place(request):
                left[request] = any(extra.is_starting for extra in self._hosts.of(kind))
        wanted = {one.kind for one in self._line.kinds} | {one.asked.needs.kind for one in left}
        homeless = {kind for kind in self._kept_apart if kind not in self._isolated.kinds and not self._hosts.of(kind)}
        if homeless & wanted and self.shortage(is_first=True):
            self.make_room()
        if not self._isolated.kinds:
            return left
        busy = sum(worker.load + self.loans.lent_by(worker.number) for worker in self._fleet.ready())
        return left | self._isolated.place(
            [request for request in self._waiting if request.asked.role is Role.ISOLATED],
            self._line.kinds,
            free_slots=self._regular * self._slots.count - busy,
            kept_bytes=self._room.worker_bytes() if homeless else 0,
        )

    def _place_suspect(self, request: Request) -> bool:
        """A suspect of a quarantined kind may well kill its worker, so it never shares one with a healthy kind."""
        kind, quarantined = request.asked.needs.kind, self._kept_apart
        if kind not in quarantined:
            return self._suspects.place(request, joins=lambda other: other not in quarantined)
        return (
            self._suspects.place(request, joins=lambda other: other == kind)
            or self._hosts.place(request)
            or self._suspects.place(request, joins=lambda other: other in quarantined)
        )

    def _quarantined_with_turns(self) -> tuple[str, ...]:
        """The quarantined kinds, except those that cannot expect an extra worker."""
        quarantined, failures = tuple(self.quarantine.causes), self._room.failures
        if failures.has_given_up:
            return tuple(kind for kind in quarantined if self._hosts.of(kind))
        if not quarantined or failures.may_pass or self.count(Role.QUARANTINE) or self.count(Role.SUSPECT):
            return quarantined
        reason = self.shortage(is_first=True)
        if reason is None or (reason == LACKS_MEMORY and self._memory_will_be_freed()):
            return quarantined
        self._repeats.tell(
            log.warning,
            "quarantine.no_room",
            kinds=quarantined[:20],
            reason=f"no extra worker can start: {reason}",
            did="running these kinds in the regular workers until there is room",
        )
        return ()

    def _memory_will_be_freed(self) -> bool:
        return bool(self.count(Role.ISOLATED) or self._fleet.starting)

    def _send_back(self, request: Request) -> None:
        request.origin.tell(HandedOver(request.asked.call.key, ()))
        self.loans.end(request.asked.call.key)

    # ---- what the fleet reports

    def _regular_ready(self, worker: WorkerProcess, message: Ready) -> None:
        self.quarantine.declare(message.kinds)
        self._isolated.kinds.update((needs.kind, needs) for needs in message.isolated)
        self._update()  # at once, because the offer must arrive before the lanes

    def _received(self, worker: WorkerProcess, message: HandOverMessage) -> None:
        extra = self.processes.find(worker)
        match message:
            case HandOver(needs=needs):
                if message.role is Role.ISOLATED:
                    self._isolated.kinds[needs.kind] = needs  # the worker may have found the handler only now
                self.loans.begin(worker.number, message.call, suspect=message.suspect)
                self._offers.used(worker, needs.kind)
                self._line.claimed(needs.kind, len(message.call.runs))
                self._waiting.append(Request(worker, message, time.monotonic()))
                if message.suspect:
                    self._update()  # before the next suspect is asked for
            case TookOver() if extra is not None and message.call in extra.unanswered:
                extra.unanswered.pop(message.call).origin.tell(HandedOver(message.call, message.jobs))
                return
            case CallEnded():
                self.loans.end(message.call)
                if extra is not None and (asked := extra.calls.get(message.call)) is not None:
                    self.quarantine.ran(asked.needs.kind)
                    self.processes.call_ended(extra, worker, message.call)
                    if asked.suspect:
                        self.on_room()
            case Takes() if extra is not None:
                extra.takes = message.calls
            case Retiring() if extra is not None:
                self.processes.close(extra)
            case Retiring():
                self.loans.retiring(worker, message.calls)
            case _:
                pass
        self._update_soon()

    def _gone(self, extra: Extra) -> None:
        self._update()  # before the jobs are released, so that workers do not hand them over again in vain
        for request in extra.unanswered.values():
            self._send_back(request)
        for key in extra.calls:
            self.loans.end(key)
        self.on_room()

    def _blame(self, worker: WorkerProcess, kind: str, cause: str) -> None:
        if worker.role is not Role.ISOLATED and self._room.limit:
            self.quarantine.killed(kind, cause, time.monotonic())

    def _narrow_down(self, worker: WorkerProcess, kinds: frozenset[str]) -> None:
        if (kind := self.quarantine.narrow_down(kinds, time.monotonic())) is not None:
            self._blame(worker, kind, "crash")
