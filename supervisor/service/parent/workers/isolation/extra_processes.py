"""The life of the extra workers that take over calls, whatever their role.

    start --> starting --> idle <--> has calls --> closed: it gets no more calls --it is empty--> drained --> gone

A worker is closed when it has been idle for a while, has reached a recycling limit, or has to make room. One for
`isolated=True` is closed after its call, and so is one for suspects, unless a new one would take long to start.

Elsewhere: which worker gets a call (placement.py).
"""

import asyncio
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.processes import is_computing
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.isolation.extra_failures import HookFailures
from supervisor.service.parent.workers.isolation.extra_policy import LazyHookState, takes_next_suspect, turn_s
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.hand_over_messages import CallKey, HandOver, ProcessNeeds, TakeOver
from supervisor.service.wire.scoreboard_layout import scoreboard_kind
from supervisor.service.wire.worker_config import Role

SMALL_BOARD_ENTRIES: Final = 50
"""The entries of a worker that runs calls alone. The parent reads every scoreboard ten times a second."""
_IDLE_S: Final = {Role.SUSPECT: 2.0, Role.QUARANTINE: 30.0, Role.ISOLATED: 30.0}
_REUSED_IDLE_S: Final = 600.0
_SLOW_HOOK_S: Final = 1.0

log = get_logger("fleet")


class Request(NamedTuple):
    """A call for which the worker *origin* has waited since a monotonic time."""

    origin: WorkerProcess
    hand_over: HandOver
    since: float


@dataclass(slots=True, eq=False)
class Extra:
    """An extra worker, from the decision to start it until its exit. It calls the lazy hooks of *handler*."""

    role: Role
    pool: str
    handler: str
    reuses: bool = False
    lazy_hook_state: LazyHookState = LazyHookState.NOTHING
    worker: WorkerProcess | None = None
    pending_requests: dict[CallKey, Request] = field(default_factory=dict)
    calls: dict[CallKey, HandOver] = field(default_factory=dict)
    call_capacity: int = 1  # how many calls a quarantine worker can hold at present
    jobs: int = 0  # how many it has been given
    last_kind: str = ""
    priority: int = 0  # of its last call
    used_at: float = field(default_factory=time.monotonic)
    start_s: float = 0.0
    turn_until: float = math.inf  # of a quarantine worker
    closed: bool = False

    @property
    def is_starting(self) -> bool:
        """Whether it has not become ready yet."""
        return self.worker is None or not self.worker.session

    @property
    def is_exiting(self) -> bool:
        """Whether it has been told to exit, or has exited."""
        return self.worker is not None and self.worker.state not in (ProcessState.STARTING, ProcessState.READY)

    @property
    def accepts_calls(self) -> bool:
        """Whether it may get another call."""
        return not self.closed and not self.is_exiting


def pool_kind_of(role: Role, needs: ProcessNeeds) -> str:
    """The kind whose processes a call needs. It is empty if any process with that *role* will do."""
    if role is not Role.ISOLATED:
        return needs.kind if role is Role.QUARANTINE else ""
    is_special = needs.reuses or needs.has_lazy_hooks or needs.max_processes or needs.batch > SMALL_BOARD_ENTRIES
    return needs.handler if is_special else ""


class ExtraProcesses:
    """Starts and ends the extra workers of one parent."""

    def __init__(self, settings: Settings, fleet: Fleet) -> None:
        self._settings = settings
        self._fleet = fleet
        self.all: list[Extra] = []
        """The workers that exist or are being started, the oldest first."""
        self.last_start_s = 0.0
        """How long the last process for a single isolated run took to start."""
        self.hook_failures = HookFailures()
        self.on_ready: Callbacks[[Extra, WorkerProcess]] = Callbacks()
        self.on_gone: Callbacks[[Extra]] = Callbacks()
        fleet.on_extra_ready.add(self._on_worker_ready)
        fleet.on_gone.add(self._on_worker_exit)

    def with_role(self, role: Role) -> list[Extra]:
        """The workers with *role* that exist or are being started, the oldest first."""
        return [extra for extra in self.all if extra.role is role]

    def count_ready(self, pool: str) -> int:
        """How many isolated processes of *pool* have started, and may get further calls."""
        extras = self.with_role(Role.ISOLATED)
        return sum(extra.pool == pool and extra.accepts_calls and not extra.is_starting for extra in extras)

    def find(self, worker: WorkerProcess) -> Extra | None:
        """The entry of *worker*, or None if it is a regular or retired worker."""
        return next((extra for extra in self.all if extra.worker is worker), None)

    def quarantine_workers_for(self, kind: str) -> list[Extra]:
        """The open quarantine workers of *kind*, which may be cut as on a scoreboard."""
        hosts = self.with_role(Role.QUARANTINE)
        return [extra for extra in hosts if extra.accepts_calls and kind in (extra.pool, scoreboard_kind(extra.pool))]

    def start(self, role: Role, needs: ProcessNeeds) -> Extra:
        """Start a worker for calls with these *needs*."""
        loading = LazyHookState.EXPECTED if needs.has_lazy_hooks else LazyHookState.NOTHING
        extra = Extra(role, pool_kind_of(role, needs), needs.handler, needs.reuses and role is Role.ISOLATED, loading)
        self.all.append(extra)

        def started(worker: WorkerProcess | None) -> None:
            extra.worker = worker
            if worker is None:
                self._remove(extra)

        entries = max(needs.batch, SMALL_BOARD_ENTRIES) if role.runs_alone else self._fleet.board_entries
        kind = needs.handler if role is Role.ISOLATED else needs.kind
        self._fleet.start_extra(role, kind, entries, started, self.hook_failures.pop_timed_out_hook(needs.handler))
        return extra

    def assign_call(self, extra: Extra, request: Request) -> None:
        """Have *extra* take over a call, as soon as it is ready."""
        hand_over = request.hand_over
        extra.calls[hand_over.call.key] = hand_over
        extra.pending_requests[hand_over.call.key] = request
        extra.jobs += len(hand_over.call.runs)
        extra.used_at = time.monotonic()
        extra.last_kind = hand_over.needs.handler
        extra.priority = hand_over.priority
        if extra.worker is not None and not extra.is_starting:
            if extra.role is Role.ISOLATED:
                extra.worker.memory.begin_run(hand_over.needs.max_memory_mb)
            extra.worker.send(TakeOver(hand_over.call, hand_over.session))

    def call_ended(self, extra: Extra, worker: WorkerProcess, key: CallKey) -> None:
        """Note the end of a call, and close *extra* unless it is fit for another."""
        extra.calls.pop(key, None)
        ran_s = time.monotonic() - extra.used_at
        if not extra.calls:
            extra.used_at = time.monotonic()
        if extra.role.runs_alone:
            stays = (
                takes_next_suspect(start_s=extra.start_s, ran_s=ran_s) if extra.role is Role.SUSPECT else extra.reuses
            )
            extra.closed = extra.closed or not stays or self._needs_recycling(extra, worker)
            worker.memory.end_run()
        if extra.closed:
            self.close(extra)

    def close(self, extra: Extra) -> None:
        """Give *extra* no more calls, and have it exit once it is empty."""
        extra.closed = True
        if not extra.calls and extra.worker is not None and extra.worker.state is ProcessState.READY:
            extra.worker.drain(time.monotonic() + self._settings.drain_timeout_s, "done")

    def close_idle(self, minimums: Mapping[str, int]) -> None:
        """Close the workers beyond the *minimums* that have long been idle, and reused ones that have grown too old."""
        for extra in self.all:
            if extra.worker is not None and extra.accepts_calls and not extra.calls and not extra.is_starting:
                idle_s = time.monotonic() - extra.used_at
                is_kept = extra.pool in minimums and self.count_ready(extra.pool) <= minimums[extra.pool]
                is_unwanted = not is_kept and idle_s > (_REUSED_IDLE_S if extra.reuses else _IDLE_S[extra.role])
                if is_unwanted or (extra.reuses and extra.jobs and self._needs_recycling(extra, extra.worker)):
                    self.close(extra)

    def watch_hooks(self) -> None:
        """Note which starting workers have been in a lazy hook for long, and whether they compute there."""
        for extra in self.all:
            worker = extra.worker
            if worker is not None and worker.in_lazy_hook and time.monotonic() - worker.hook_started_at > _SLOW_HOOK_S:
                extra.lazy_hook_state = (
                    LazyHookState.SLOW_COMPUTING if is_computing(worker.pid) else LazyHookState.SLOW_WAITING
                )

    def _needs_recycling(self, extra: Extra, worker: WorkerProcess) -> bool:
        settings = self._settings
        if settings.max_jobs is not None and extra.jobs >= settings.max_jobs:
            reason = "max_jobs"
        elif settings.max_age_s and time.monotonic() - worker.started_at > settings.max_age_s:
            reason = "max_age"
        elif settings.max_rss_mb is not None and worker.rss_growth_mb > settings.max_rss_mb:
            reason = "max_rss"
        elif worker.memory.has_leaked_past_limit():
            reason = "max_memory"
        else:
            return False
        log.info("extra_worker.recycling", pid=worker.pid, kind=extra.last_kind, reason=reason, jobs=extra.jobs)
        return True

    def _on_worker_ready(self, worker: WorkerProcess) -> None:
        if (extra := self.find(worker)) is not None:
            extra.used_at = time.monotonic()
            extra.start_s = extra.used_at - worker.started_at
            extra.turn_until = extra.used_at + turn_s(extra.start_s)
            if extra.role is Role.ISOLATED and not extra.reuses:
                self.last_start_s = extra.start_s
            self.hook_failures.started(extra.handler)
            for request in extra.pending_requests.values():
                worker.send(TakeOver(request.hand_over.call, request.hand_over.session))
            if extra.closed:
                self.close(extra)
            self.on_ready(extra, worker)

    def _on_worker_exit(self, worker: WorkerProcess) -> None:
        if (extra := self.find(worker)) is not None:
            # After the other callbacks, which may quarantine its kind or pause further starts.
            asyncio.get_running_loop().call_soon(self._remove, extra)

    def _remove(self, extra: Extra) -> None:
        self.all.remove(extra)
        self.on_gone(extra)
