"""Asks regular workers to claim suspects, each of which then runs alone.

    suspects are due --there is room for an extra worker--> the worker with the most free slots hands one over --> again
                     |--other suspects or a quarantine worker have the room--> again when that may have changed
                     '--there are no extra workers--> the least busy worker empties itself and runs one

In the last case, the next suspect waits until a worker is idle, or until the next sweep reports it. So ordinary jobs
run between two suspects. At most half of the workers, and at least one, are emptied at once.

A suspect is *at risk* if it was on a lost machine, and one more crash would make it dead. If a job brings this machine
down too, every suspect that runs here is charged. So while any is at risk, only one suspect runs per four workers.

Always true: suspects leave one slot of each worker to ordinary jobs, unless it has only one, or another suspect would
have to wait for long ones (budgets.py).

Elsewhere: what a worker does (service/worker/claiming/crash_suspects.py); the extra workers (extra_workers.py).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.platform.cgroup import usable_cpus
from supervisor.service.parent.periodic import Periodic
from supervisor.service.parent.workers.isolation.extra_policy import suspects_allowed
from supervisor.service.parent.workers.isolation.extra_workers import ExtraWorkers
from supervisor.service.parent.workers.processes.concurrency import WorkerSlots
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.messages import Isolate, Isolated
from supervisor.service.wire.worker_config import Role

_ANSWER_TIMEOUT_S: Final = 0.5  # a worker that takes longer has no free slot, so another one is asked too
_REPORTED_FOR_S: Final = 15.0  # sweeps and polls report due suspects more often than this
_RISK_PAUSE_S: Final = 0.1

log = get_logger("fleet")


class SuspectTurns:
    """Decides which worker claims the next suspect. *processes* returns the number of regular workers."""

    def __init__(self, fleet: Fleet, extras: ExtraWorkers, slots: WorkerSlots, processes: Callable[[], int]) -> None:
        self._fleet = fleet
        self._extras = extras
        self._slots = slots
        self._processes = processes
        self._max_starting = usable_cpus()
        self._obstacle = ""
        self._reported_at = float("-inf")
        self._may_be_due = False
        self._awaits_check = False
        self._at_risk = False
        self._are_isolated: bool | None = False  # None until the database has answered
        self.check_all_isolated: Callable[[], Awaitable[bool]] | None = None
        """If some kinds are isolated, this asks whether all due suspects are. They need no automatic worker."""
        self._turn_came_at = float("-inf")
        self._recheck = asyncio.Event()
        self._pending_requests: dict[WorkerProcess, tuple[Isolate, float]] = {}
        self._log_throttle = LogThrottle(600.0)
        fleet.on_suspects.add(lambda seconds: asyncio.get_running_loop().call_later(seconds, self.note_due))
        fleet.on_isolated.add(self._handle_answer)
        fleet.on_gone.add(lambda worker: self._pending_requests.pop(worker, None))
        fleet.on_extra_ready.add(lambda _: self._request_next_suspect())
        extras.on_room.add(self._request_next_suspect)

    @property
    def wait_reason(self) -> str:
        """Why due suspects are not claimed now. Empty if none is known to wait."""
        return self._obstacle if time.monotonic() - self._reported_at < _REPORTED_FOR_S else ""

    async def watch_risk(self, periodic: Periodic, is_at_risk: Callable[[], Awaitable[bool]]) -> None:
        """Ask *is_at_risk* each time that suspects are reported, until cancelled."""

        async def check() -> None:
            self._at_risk = await is_at_risk() or self._recheck.is_set()  # the answer may be out of date already
            if self.check_all_isolated is not None:
                self._are_isolated = await self.check_all_isolated()

        while True:
            await self._recheck.wait()
            self._recheck.clear()
            await periodic.run(check, "suspects")
            # The next one may be held back.
            if self._extras.loans.suspect_slots or self._pending_requests or self._awaits_check:
                self._request_next_suspect()
            await asyncio.sleep(_RISK_PAUSE_S)

    def note_due(self) -> None:
        """Have a worker claim a suspect when possible, because some may be due."""
        self._may_be_due = self._at_risk = True  # until the database says otherwise
        self._are_isolated = False if self.check_all_isolated is None else None
        self._reported_at = time.monotonic()
        self._recheck.set()
        self._request_next_suspect()

    def note_skipped_due(self) -> None:
        """Like `note_due`, for suspects that claims have skipped so far, including any claim that is under way."""
        self._turn_came_at = time.monotonic()
        self.note_due()

    def note_worker_idle(self, worker: WorkerProcess) -> None:
        """Note that *worker* has found no more jobs, so a suspect would delay none."""
        if self._may_be_due and worker.hungry:
            self._request_next_suspect()

    def _request_next_suspect(self) -> None:
        extras, now = self._extras, time.monotonic()
        self._obstacle, self._awaits_check = "", False
        if not self._may_be_due:
            return
        if any(now - sent_at < _ANSWER_TIMEOUT_S for _, sent_at in self._pending_requests.values()):
            return
        if self._at_risk and extras.loans.suspect_slots + len(self._pending_requests) >= max(1, self._processes() // 4):
            self._obstacle = "they take turns, because the loss of another machine would make one of them dead"
            return
        running, slots = extras.count(Role.SUSPECT), self._slots.count
        if running and not extras.has_worker_for_suspect and self._fleet.starting >= self._max_starting:
            return  # another start would delay the others, including the replacement of the crashed worker
        shortage = (
            None if self._are_isolated or extras.has_worker_for_suspect else extras.shortage(is_first=not running)
        )
        if shortage is not None and self._are_isolated is None:
            self._awaits_check = True
            return
        if slots > 1 and shortage is not None and (running or extras.make_room()):
            self._obstacle = shortage
            return
        in_regular_worker = slots == 1 or shortage is not None
        emptied_workers = sum(request.here for request, _ in self._pending_requests.values())
        if in_regular_worker and emptied_workers >= max(1, self._processes() // 2):
            return
        max_suspects = slots if extras.suspects_are_long else suspects_allowed(slots)
        candidates = [
            worker
            for worker in self._fleet.ready()
            if worker not in self._pending_requests
            and not worker.retiring
            and extras.loans.suspect_slots_of(worker.number) < max_suspects
        ]
        if not candidates:
            self._obstacle = "other suspects use their share of SUPERVISOR_CONCURRENCY"
            return
        worker = min(candidates, key=lambda worker: worker.load + extras.loans.slots_lent_by(worker.number))
        if in_regular_worker and slots > 1:
            self._log_throttle.emit(
                log.warning,
                "suspects.no_room",
                slot=worker.number,
                reason=f"jobs must run alone after a crash, but no extra worker can start: {shortage}",
                did="letting this worker finish its jobs, and running them there one at a time",
            )
        self._pending_requests[worker] = Isolate(in_regular_worker), now
        worker.send(Isolate(in_regular_worker))

    def _handle_answer(self, worker: WorkerProcess, answer: Isolated) -> None:
        request, sent_at = self._pending_requests.pop(worker, (Isolate(True), 0.0))
        self._reported_at = float("-inf")  # that may have been the last one
        if not answer.found and self._turn_came_at < sent_at:
            self._may_be_due = False
        elif not (answer.found and request.here):
            self._request_next_suspect()
