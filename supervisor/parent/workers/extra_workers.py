"""Finds an extra worker for each call that a regular worker hands over. README.md has the design.

    HandOver --> waiting --a worker has room, or one may start--> placed --TookOver--> running --CallEnded--> ended
                    '--half a second has passed--> sent back; its kind is *full*, and claims skip it until there is room

A quarantine worker is *closed* when it gets no more calls. It is drained as soon as it is empty. That happens when it
has been idle for a while, has reached a recycling limit, or has to make room for another purpose.

After an isolated run, one worker is started in advance, so that the next run need not wait for the fork and the start
hooks. It is closed if it stays idle.

A worker for suspects is closed after its call, unless a new one would take long to start (`takes_next_suspect`).

Always true: every HandOver is answered once, and its loan ends once, also if a process dies.

Elsewhere: the rules (extra_policy.py); lent slots (loans.py); asking for suspects (crash_suspects.py); retired workers
(recycling.py).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from supervisor.metrics import metrics
from supervisor.parent.workers.extra_policy import host_for, may_isolate, shortage, takes_next_suspect
from supervisor.parent.workers.extra_room import ExtraRoom
from supervisor.parent.workers.fleet import Fleet
from supervisor.parent.workers.loans import Loans
from supervisor.parent.workers.quarantine import Quarantine
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.parent.workers.worker_states import ProcessState
from supervisor.runtime.callbacks import Callbacks
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.platform.processes import anonymous_bytes
from supervisor.settings import Settings
from supervisor.wire.hand_over_messages import (
    Apart,
    CallEnded,
    CallKey,
    HandedOver,
    HandOver,
    HandOverMessage,
    Retiring,
    TakeOver,
    TookOver,
)
from supervisor.wire.scoreboard_layout import kind_on_board
from supervisor.wire.worker_config import Role

_WAIT_S: Final = 0.5
_IDLE_S: Final = 30.0
_SUSPECT_IDLE_S: Final = 2.0
_RESERVE_JOBS: Final = 50  # the largest batch that a worker which was started in advance can take

log = get_logger("fleet")


class _Request(NamedTuple):
    origin: WorkerProcess
    asked: HandOver
    since: float


@dataclass(slots=True, eq=False)
class _Extra:
    """An extra worker for one kind, from the decision to start it until its exit. A reserve has no kind yet."""

    role: Role
    kind: str
    worker: WorkerProcess | None = None
    unanswered: dict[CallKey, _Request] = field(default_factory=dict)
    calls: dict[CallKey, int] = field(default_factory=dict)  # with the number of jobs
    used_at: float = field(default_factory=time.monotonic)
    start_s: float = 0.0
    closed: bool = False

    @property
    def is_open(self) -> bool:
        """Whether it may get another call."""
        leaving = self.worker is not None and self.worker.state not in (ProcessState.STARTING, ProcessState.READY)
        return (self.role is not Role.ISOLATED or not self.kind) and not self.closed and not leaving


class ExtraWorkers:
    """The extra workers that take over calls."""

    def __init__(self, settings: Settings, fleet: Fleet, room: ExtraRoom) -> None:
        self._settings = settings
        self._fleet = fleet
        self._room = room
        self.quarantine = Quarantine(settings.quarantine_s)
        self.loans = Loans(fleet)
        self.on_room: Callbacks[[]] = Callbacks()
        """Called when an extra worker has exited, or waits for its next suspect."""
        self._extras: list[_Extra] = []
        self._waiting: list[_Request] = []
        self._full: dict[str, HandOver] = {}
        self._told = Apart()
        self._repeats = LogThrottle(600.0)
        self.quarantine.on_change.add(self._tell_apart)
        fleet.on_hand_over.add(self._received)
        fleet.on_ready.add(lambda _, message: self.quarantine.declare(message.kinds))
        fleet.on_ready.add(lambda worker, _: worker.tell(self._told) if self._told != Apart() else None)
        fleet.on_extra_ready.add(self._ready)
        fleet.on_gone.add(self._gone)
        fleet.on_culprit.add(self._blame)
        fleet.on_unproven.add(self._narrow_down)

    def count(self, role: Role) -> int:
        """How many workers with *role* exist or are being started."""
        return sum(extra.role is role for extra in self._extras)

    @property
    def awaits_suspect(self) -> bool:
        """Whether the next suspect needs no new worker."""
        return self._idle_for_suspects() is not None

    def shortage(self, *, is_first: bool) -> str | None:
        """Why no automatic extra worker may start now, or None if one may."""
        return "the last one could not start" if self._room.paused else shortage(self._room.spare(), is_first=is_first)

    def make_room(self) -> bool:
        """Close a quarantine worker, so that another purpose gets its turn. Return False if there is none."""
        hosts = [extra for extra in self._extras if extra.role is Role.QUARANTINE]
        if hosts and all(extra.is_open for extra in hosts):
            per_kind = Counter(extra.kind for extra in hosts)
            self._close(min(hosts, key=lambda extra: (bool(extra.calls), -per_kind[extra.kind])))  # else the oldest
        return bool(hosts)

    def look(self) -> None:
        """Do what depends on time, or on memory and connections. Call it twice a second."""
        now = time.monotonic()
        self.quarantine.release_due(now, observed=bool(self._told.quarantined))
        for extra in self._extras:
            idle_s = _SUSPECT_IDLE_S if extra.role is Role.SUSPECT else _IDLE_S
            if extra.is_open and not extra.calls and now - extra.used_at > idle_s:
                self._close(extra)
        self._place_waiting()
        counts = Counter(self._fleet.extra_roles())
        for role in set(Role) - {Role.REGULAR}:
            metrics().extra_workers.labels(role).set(counts[role])

    # ---- placing calls

    def _place_waiting(self) -> None:
        now, waiting, self._waiting = time.monotonic(), self._waiting, []
        for request in waiting:
            asked = request.asked
            if (extra := self._host(asked, start=True)) is not None:
                self._place(request, extra)
            elif now - request.since < _WAIT_S and not self._room.paused:
                self._waiting.append(request)
            else:
                self._send_back(request)
            if extra is None and asked.role is not Role.SUSPECT:
                self._full[asked.kind] = asked
        self._tell_apart()

    def _host(self, asked: HandOver, *, start: bool) -> _Extra | None:
        """The worker for a call, or None if there is no room. Without *start*, a new worker is only described."""
        settings, role, jobs = self._settings, asked.role, len(asked.call.runs)
        if self._fleet.stopping:
            return None
        if role is Role.ISOLATED:
            if not self._may_isolate(asked.max_memory_mb or 0):
                return None
            return (self._reserve() if jobs <= _RESERVE_JOBS else None) or self._new(
                role, asked.kind, jobs, start=start
            )
        if role is Role.SUSPECT:
            return self._idle_for_suspects() or (
                None if self.shortage(is_first=not self.count(role)) else self._new(role, asked.kind, jobs, start=start)
            )
        hosts = [extra for extra in self._open(Role.QUARANTINE) if extra.kind == asked.kind]
        most_calls = 1 if asked.call.main_thread else settings.most_slots
        most_jobs = self._fleet.entries - jobs  # large batches fill a scoreboard before they fill the slots
        loads = [len(extra.calls) if sum(extra.calls.values()) <= most_jobs else most_calls for extra in hosts]
        may_start = 0 not in loads and self.shortage(is_first=not hosts) is None
        chosen = host_for(loads, may_start=may_start, processes=settings.processes, most_calls=most_calls)
        if chosen is None and not hosts:
            self.make_room()
        return (
            None
            if chosen is None
            else hosts[chosen]
            if chosen < len(hosts)
            else self._new(role, asked.kind, jobs, start=start)
        )

    def _may_isolate(self, growth_mb: int) -> bool:
        running = self.count(Role.ISOLATED) - (self._reserve() is not None)
        memory = self._room.memory(growth_mb)
        return not self._room.paused and may_isolate(
            running=running, limit=self._settings.isolated_workers, memory=memory
        )

    def _reserve(self) -> _Extra | None:
        """The worker that was started in advance for an isolated run."""
        return next(self._open(Role.ISOLATED), None)

    def _idle_for_suspects(self) -> _Extra | None:
        return next((extra for extra in self._open(Role.SUSPECT) if not extra.calls), None)

    def _open(self, role: Role) -> Iterator[_Extra]:
        return (extra for extra in self._extras if extra.role is role and extra.is_open)

    def _new(self, role: Role, kind: str, jobs: int, *, start: bool = True) -> _Extra:
        extra = _Extra(role, kind)

        def started(worker: WorkerProcess | None) -> None:
            extra.worker = worker
            if worker is None:
                self._remove(extra)

        if start:
            self._extras.append(extra)
            # The parent reads every scoreboard ten times a second, so one for a single call is kept small.
            self._fleet.start_extra(role, kind, jobs if role.runs_alone else self._fleet.entries, started)
        return extra

    def _place(self, request: _Request, extra: _Extra) -> None:
        call = request.asked.call
        extra.kind = request.asked.kind
        extra.calls[call.key] = len(call.runs)
        extra.unanswered[call.key] = request
        if extra.worker is not None and extra.worker.session:
            _tell_to_take(extra.worker, request.asked)

    def _send_back(self, request: _Request) -> None:
        request.origin.tell(HandedOver(request.asked.call.key, ()))
        self.loans.end(request.asked.call.key)

    def _close(self, extra: _Extra) -> None:
        extra.closed = True
        if not extra.calls and extra.worker is not None and extra.worker.state is ProcessState.READY:
            extra.worker.drain(time.monotonic() + self._settings.drain_timeout_s, "done")

    def _tell_apart(self) -> None:
        """Tell the regular workers which kinds to hand over and which to skip, if that has changed."""
        quarantined = tuple(self.quarantine.causes)
        has_turns = bool(self.count(Role.QUARANTINE) or self.count(Role.SUSPECT))
        if quarantined and (self._room.paused or not has_turns) and (reason := self.shortage(is_first=True)):
            if self._room.limit and not self._room.paused:
                self._repeats.tell(
                    log.warning,
                    "quarantine.no_room",
                    kinds=quarantined[:20],
                    reason=f"no extra worker can start: {reason}",
                    did="running these kinds in the regular workers until there is room",
                )
            hosted = {extra.kind for extra in self._open(Role.QUARANTINE)}
            quarantined = tuple(kind for kind in quarantined if kind in hosted)
        isolates = not self._room.impossible
        waiting = {request.asked.kind for request in self._waiting}
        self._full = {
            kind: asked
            for kind, asked in self._full.items()
            if (isolates if asked.role is Role.ISOLATED else not {kind, kind_on_board(kind)}.isdisjoint(quarantined))
            and (kind in waiting or self._host(asked, start=False) is None)
        }
        apart = Apart(quarantined, tuple(sorted(self._full)), isolates)
        if apart != self._told:
            self._told = apart
            for worker in self._fleet.ready():
                worker.tell(apart)

    # ---- what the fleet reports

    def _received(self, worker: WorkerProcess, message: HandOverMessage) -> None:
        extra = self._extra_of(worker)
        match message:
            case HandOver():
                self.loans.begin(worker.number, message.call, suspect=message.suspect)
                self._waiting.append(_Request(worker, message, time.monotonic()))
                self._place_waiting()
                if self._waiting:
                    asyncio.get_running_loop().call_later(_WAIT_S + 0.01, self._place_waiting)
            case TookOver() if extra is not None and message.call in extra.unanswered:
                extra.unanswered.pop(message.call).origin.tell(HandedOver(message.call, message.jobs))
            case CallEnded():
                self.loans.end(message.call)
                if extra is not None:
                    self._call_ended(extra, message.call)
            case Retiring() if extra is not None:
                self._close(extra)
            case Retiring():
                self.loans.retiring(worker, message.calls)
            case _:
                pass

    def _call_ended(self, extra: _Extra, key: CallKey) -> None:
        extra.calls.pop(key, None)
        now, for_suspects = time.monotonic(), extra.role is Role.SUSPECT
        ran_s, extra.used_at = now - extra.used_at, now
        self.quarantine.ran(extra.kind)
        if extra.closed or (for_suspects and not takes_next_suspect(start_s=extra.start_s, ran_s=ran_s)):
            self._close(extra)
        elif for_suspects:
            self.on_room()
        if self._full:
            self._place_waiting()

    def _ready(self, worker: WorkerProcess) -> None:
        self._room.started()
        if (extra := self._extra_of(worker)) is not None:
            extra.used_at = time.monotonic()
            extra.start_s = extra.used_at - worker.born
            for request in extra.unanswered.values():
                _tell_to_take(worker, request.asked)
            if extra.closed:
                self._close(extra)

    def _gone(self, worker: WorkerProcess) -> None:
        if (extra := self._extra_of(worker)) is not None:
            # After the other callbacks, which may quarantine its kind or pause further starts.
            asyncio.get_running_loop().call_soon(self._remove, extra)

    def _remove(self, extra: _Extra) -> None:
        self._extras.remove(extra)
        self._tell_apart()  # before the jobs are released, so that workers do not hand them over again in vain
        for request in extra.unanswered.values():
            self._send_back(request)
        for key in extra.calls:
            self.loans.end(key)
        self._place_waiting()
        has_run = extra.role is Role.ISOLATED and extra.kind and not self._fleet.stopping
        if has_run and self._reserve() is None and self._may_isolate(0):
            self._new(Role.ISOLATED, "", _RESERVE_JOBS)
        self.on_room()

    def _blame(self, worker: WorkerProcess, kind: str, cause: str) -> None:
        if worker.role is not Role.ISOLATED and self._room.limit:
            self.quarantine.killed(kind, cause, time.monotonic())

    def _narrow_down(self, worker: WorkerProcess, kinds: frozenset[str]) -> None:
        if (kind := self.quarantine.narrow_down(kinds, time.monotonic())) is not None:
            self._blame(worker, kind, "crash")

    def _extra_of(self, worker: WorkerProcess) -> _Extra | None:
        return next((extra for extra in self._extras if extra.worker is worker), None)


def _tell_to_take(worker: WorkerProcess, asked: HandOver) -> None:
    worker.max_memory_mb = asked.max_memory_mb if worker.role is Role.ISOLATED else None
    if worker.max_memory_mb:
        worker.memory_before_run = anonymous_bytes(worker.pid)
    worker.tell(TakeOver(asked.call, asked.session))
