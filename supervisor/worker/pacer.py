"""Applies the rules of pacing.py in a worker: it observes the running jobs, and tells the executor what may start.

    a job is refused, a claim has to wait, or jobs wait in the backlog --> timer --> observe --> start, claim or release
    a wake, the end of a job that took a while, the worker's tick ----------------> observe

Always true: a job that cannot get a place is released within about 30 ms, so that another worker can take it. If a
handler might block the event loop until then, the job is released at once. No timer runs while nothing waits.

Elsewhere: measuring (interpreter_use.py); starting and releasing (executor.py); the connections (db/connections/).
"""

import asyncio
import contextvars
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from supervisor.db.connections.handler_pools import HandlerPools
from supervisor.model.bottleneck import Bottleneck
from supervisor.model.handler import Handler
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker import pacing
from supervisor.worker.interpreter_use import InterpreterMeter
from supervisor.worker.pacing import Avoided, Pace, Placed, Window
from supervisor.worker.run import Run, RunKey
from supervisor.worker.thread_switching import ThreadSwitching

_SHORTEST_PERIOD_S: Final = 0.002
_PERIOD_S: Final = 0.01
_BACKLOG_PERIOD_S: Final = 0.03
_LONGEST_PERIOD_S: Final = 0.1
_PERIOD_PER_JOB_S: Final = 0.00005  # keeps the cost of observing thousands of jobs at a few percent
_BUSY_ABOVE_S: Final = 0.0005
_BUSY_ABOVE_SHARE: Final = 0.1
_SATURATED_SHARE: Final = 0.8
_RECENTLY_S: Final = 0.25
_REMEMBERED_TICKS: Final = 20
_WARN_AFTER_TICKS: Final = 4

log = get_logger("worker")


def _placed(run: Run) -> Placed:
    return Placed(run.job.kind, run.job.priority, run.started)


class Pacer:
    """Paces the jobs of one executor.

    Args:
        running: The executor's running jobs.
        applies: Returns whether a job is paced at all. None if no job is.
        prefetches: Whether the number of jobs to claim in advance was configured. Then claims are not kept small.
        moved_at: Returns when a job last started or ended.
        waiting: Returns the number of jobs in its backlog.
        pools: The pools from which its handlers borrow connections, if they are the worker's.
        on_observed: Called after the timer's observations. Jobs may then be started, claimed or released.
    """

    def __init__(
        self,
        handlers: Mapping[str, Handler[...]],
        running: Mapping[RunKey, Run],
        *,
        applies: Callable[[Run], bool] | None,
        prefetches: bool,
        moved_at: Callable[[], float],
        waiting: Callable[[], int],
        pools: HandlerPools | None,
        on_observed: Callable[[], None],
    ) -> None:
        self._handlers = handlers
        self._running = running
        self._is_on = applies is not None
        self._applies = applies or (lambda _: False)
        self._prefetches = prefetches
        self._moved_at = moved_at
        self._waiting = waiting
        self._waiters = list if pools is None else pools.waiters
        self._pools = pools
        self._on_observed = on_observed
        self._pace = Pace(frozenset(kind for kind, handler in handlers.items() if handler.batch is not None))
        self.unpaced = self._pace.unpaced
        """The kinds whose jobs start without `admits`. They need `ended` only if they took COMPUTING_S or more."""
        self.placed = self._pace.placed
        """The keys of the runs that need `ended` or `forget` in any case."""
        self.forget = self._pace.forget
        self.saw_backlog = self._pace.saw_backlog
        self.distrust = self._pace.went_cold
        self._meter = InterpreterMeter()
        self._switching = ThreadSwitching()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._held = 0  # how many jobs the worker held at the last observation, or has claimed since
        self._bottlenecks: deque[Bottleneck] = deque(maxlen=_REMEMBERED_TICKS)
        self._repeats = LogThrottle(60.0)

    # ---- claims

    def woken(self) -> None:
        """Prepare for a claim that the parent has asked for."""
        now = time.monotonic()
        if now - self._moved_at() >= pacing.COLD_AFTER_S:
            self._pace.went_cold()
        if self._running and now - self._meter.measured_at >= self._period_s():
            self._observe(now)

    def room(self, room: int, slots: int, free_slots: Callable[[], int]) -> int:
        """How many jobs an ordinary claim may ask for, if the worker has *room* for that many."""
        if not self.placed:
            size = self._pace.claim_size(slots)
        elif self._pace.full_windows():
            self.watch()
            return 0
        else:
            size = self._pace.claim_size(slots, free_slots())
        return size if size < room and self._is_on and not self._prefetches else room

    def avoided(self) -> Avoided | None:
        """What claims must skip, if ordinary claims are not possible for a while."""
        return self._pace.avoided(time.monotonic())

    def room_for_others(self, room: int, slots: int) -> int:
        """Like `room`, for a claim that skips what is `avoided`."""
        return min(room, self._pace.claim_size_for_others(slots))

    def claimed(self, count: int) -> None:
        """Note a claim of *count* jobs."""
        self._held += count
        self._pace.claimed(count)

    # ---- starts and ends

    def admits(self, run: Run, now: float) -> bool:
        """Give *run* a place, or return False if it must not start now."""
        if not self._applies(run):
            return True
        if not self._running:
            self._meter.restart(now)
            self._held = self._waiting() + 1
        elif now - self._meter.measured_at >= _PERIOD_S + _PERIOD_PER_JOB_S * len(self._running):
            self._observe(now)  # so that it is not charged for earlier time
        return self._pace.start(run.key, Placed(run.job.kind, run.job.priority, now))

    def surplus(self, backlog: Iterable[Run], slots: int, slots_used: int) -> list[Run]:
        """The runs in *backlog* that should be released, because they will not get a place soon."""
        if self._prefetches and slots_used >= slots:
            return []
        pace, now = self._pace, time.monotonic()
        ahead: defaultdict[Window, int] = defaultdict(int)
        found = []
        for run in backlog:
            if run.job.kind in self.unpaced or not self._applies(run):
                continue
            if pace.is_wide_open(window := pace.window_of(run.job.kind), slots):
                continue
            ahead[window] += 1
            if ahead[window] <= window.places:
                continue
            if pace.is_saturated(window) or (window.jobs and pace.is_lasting(window, now)) or self._cannot_wait(run):
                found.append(run)
        if found:
            pace.saw_backlog({run.job.kind for run in found})
        return found

    def _cannot_wait(self, run: Run) -> bool:
        handler = self._handlers.get(run.job.kind)
        if handler is None:
            return False
        may_block = handler.is_async and self._pace.is_new(run.job.kind)
        return handler.max_crashes == 0 or (may_block and not self._prefetches)

    def ended(self, run: Run) -> None:
        """Learn from *run*, which is still among the running jobs."""
        if run.ended - run.started >= pacing.COMPUTING_S:
            now = time.monotonic()
            if now - self._meter.measured_at >= _PERIOD_S + _PERIOD_PER_JOB_S * len(self._running):
                self._observe(now)
            elif run.thread:
                self._meter.read_thread(run)
        if run.used_s >= pacing.COMPUTING_S or run.job.kind not in self.unpaced or run.key in self.placed:
            self._pace.ended(run.key, _placed(run), run.used_s, run.ended)

    # ---- observing

    def watch(self) -> None:
        """Make sure that the running jobs are observed soon, because something is waiting for them."""
        now = time.monotonic()
        if self._timer is not None and not self.placed and self._timer_at <= now + _BACKLOG_PERIOD_S:
            return
        period_s = _BACKLOG_PERIOD_S if self._waiting() else _LONGEST_PERIOD_S
        for window in self._pace.full_windows() if self.placed else ():
            # Each observation interrupts a computing job, so they become rarer while nothing changes.
            period_s = min(period_s, max(min(window.trial_s, _PERIOD_S), (now - window.moved_at) / 2))
        at = now + max(period_s, _PERIOD_PER_JOB_S * len(self._running))
        if self._timer is not None:
            if self._timer_at <= at:
                return
            self._timer.cancel()
        self._timer_at = at
        self._timer = self._loop.call_later(at - now, self._ring, context=contextvars.Context())

    def _ring(self) -> None:
        self._timer = None
        if self._has_jobs_to_observe(now := time.monotonic()):
            if now - self._meter.measured_at >= _SHORTEST_PERIOD_S:
                self._observe(now)
            self._on_observed()
        if self._running and self._waiting():
            self.watch()

    def _has_jobs_to_observe(self, now: float) -> bool:
        """False in a stream of short jobs, none of which has run long enough to count as computing."""
        for oldest in self._running.values():
            return bool(self.placed) or now - oldest.started >= pacing.COMPUTING_S
        return False

    def is_idle(self) -> bool:
        """Whether the running jobs are waiting for something other than a processor."""
        return self._meter.share < _BUSY_ABOVE_SHARE and not self._meter.waits_for_processor([*self._running.values()])

    def _period_s(self) -> float:
        return _SHORTEST_PERIOD_S + _PERIOD_PER_JOB_S * len(self._running)

    def _observe(self, now: float) -> None:
        pace, runs = self._pace, self._running.values()
        held = len(runs) + self._waiting()
        ended, self._held = max(0, self._held - held), held
        busy_above_s = max(_BUSY_ABOVE_S, _BUSY_ABOVE_SHARE * min(now - self._meter.measured_at, _BACKLOG_PERIOD_S))
        used = self._meter.measure(runs, ended, self._moved_at(), now, self._suspicion)
        if not self._is_on:
            return
        costs: dict[str, float] = {}
        for run, used_s in used.items():
            if used_s > _BUSY_ABOVE_S and run.used_s >= max(pacing.COMPUTING_S, costs.get(run.job.kind, 0.0)):
                costs[run.job.kind] = run.used_s
        for kind, cost in costs.items():
            pace.computes(self._jobs_of(kind), cost, now)
        self._switching.adapt(len(pace.computing.jobs))
        waiting_kinds = self._note_waiters(now)
        for window in list(pace.windows()):
            placed = [self._running[key] for key in window.jobs]
            is_busy = sum(used.get(run, 0.0) for run in placed) > busy_above_s
            if not is_busy and window.places <= 0:
                is_busy = self._meter.waits_for_processor(placed)
            waits = any(run.job.kind in waiting_kinds for run in placed)
            pace.observed(window, now, is_busy=is_busy, waits=waits)

    def _note_waiters(self, now: float) -> Collection[str]:
        """Tell the rules which kinds are waiting for connections, and return those kinds."""
        began: defaultdict[str, dict[RunKey, float]] = defaultdict(dict)
        for run, since in self._waiters():
            if run is not None and (key := (run.job.id, run.job.token)) in self._running:
                began[run.job.kind].setdefault(key, since)
        for kind, of_kind in began.items():
            self._pace.waits(self._jobs_of(kind), len(of_kind), now - min(of_kind.values()), now)
        return began

    def _jobs_of(self, kind: str) -> dict[RunKey, Placed]:
        return {key: _placed(run) for key, run in self._running.items() if run.job.kind == kind}

    def _suspicion(self, run: Run) -> int:
        window = self.placed.get(run.key)
        return 0 if window is None else 2 if window is self._pace.computing else 1

    # ---- what limits this worker

    def tick(self, of_slots: Bottleneck) -> None:
        """Observe the running jobs, and note what limits the worker. *of_slots* is NONE if a slot is free."""
        now = time.monotonic()
        self._switching.adapt(len(self._pace.computing.jobs))
        if not self._running and now - self._moved_at() > _RECENTLY_S:
            self._meter.restart(now)
            self._bottlenecks.append(of_slots)
            return
        if now - self._meter.measured_at >= self._period_s():
            if self._has_jobs_to_observe(now):
                self._observe(now)
            else:
                self._meter.measure((), 0, now, now, self._suspicion)  # only the total
                self._held = len(self._running) + self._waiting()
        crowded = self._pace.crowded()
        is_automatic = self._pools is not None and self._pools.is_automatic
        of_pool = Bottleneck.SERVER_CONNECTIONS if is_automatic else Bottleneck.CONNECTIONS
        if self._waiters() or (crowded and not of_slots and self._pace.full_windows()):
            found = of_pool
        elif self._meter.share >= _SATURATED_SHARE or now - self._pace.computing.busy_at < _RECENTLY_S:
            found = Bottleneck.PROCESSOR
        else:
            found = of_slots
        self._bottlenecks.append(found)
        if crowded and self._bottlenecks.count(of_pool) >= _WARN_AFTER_TICKS:
            self._repeats.tell(
                log.warning,
                "pool.exhausted",
                kinds=sorted(crowded),
                reason="jobs are waiting for a connection, because handlers are using all of this worker's pool",
                did="left further jobs of these kinds in the queue, and their slots to other kinds",
                remedy="raise the server's max_connections: SUPERVISOR_POOL_SIZE=auto found none to spare"
                if is_automatic
                else "set SUPERVISOR_POOL_SIZE=auto",
            )

    @property
    def bottleneck(self) -> Bottleneck:
        """What has limited this worker most often in the last five seconds."""
        return max(Bottleneck, key=self._bottlenecks.count)
