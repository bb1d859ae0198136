"""Decides which worker is woken to claim jobs, and when. A worker is *hungry* if it has room and waits for a wake.

    notification --due now--> wake one hungry worker          (if none is hungry: the next one that becomes hungry)
                 --due later--> heap of due times --timer--> wake one
    worker sends More ----------> wake another                (all are busy within log N steps)
    worker sends Hungry(next) --> heap of due times
    worker sends Hungry(paced) -> wake one that is not paced   (the sender has room only for some kinds of jobs)
    poll -----------------------> one query for all workers   (finds jobs whose notification was lost)
    queue at its concurrency limit --> wake one after 0.5 s   (the worker that freed a permit may be busy,
                                                               on another machine, or dead)

Always true: a worker has at most one unanswered wake. If it does not answer within 100 ms, another worker is woken. A
wake that finds no hungry worker is kept until there is one. The heap is bounded, and the poll finds the jobs that do
not fit. If jobs were committed behind the lane marks, each woken worker is told how far back to read (a *set-back*),
until one of those workers runs out of jobs.

Elsewhere: the content of notifications (notifications.py); lane marks (worker/claiming/claim_order.py).
"""

import asyncio
import heapq
import random
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import reduce
from typing import Final, Protocol
from weakref import WeakSet

from supervisor.metrics import metrics
from supervisor.model.claims import Lane
from supervisor.runtime.clock import DbClock, remaining
from supervisor.wire.messages import SetBack, Wake

_ANSWER_S: Final = 0.1
_MOST_DUE: Final = 1000
_AT_ONCE_S: Final = 0.001
_COARSE_S: Final = 0.002  # loop timers can be 1 ms off, so a thread sleeps for this final stretch
_ON_ITS_WAY_S: Final = 0.0004  # approximate latency from the timer to the claim
_BLOCKED_S: Final = 0.5
_LATE_COMMIT_S: Final = 0.2
_FAR_S: Final = 3600.0


class Wakeable(Protocol):
    """A worker that can be woken."""

    hungry: bool
    woken_at: float

    @property
    def load(self) -> int:
        """How many jobs it runs."""

    def wake(self, message: Wake) -> None:
        """Tell it to claim jobs."""


class Waker:
    """Wakes workers.

    Args:
        workers: Returns the workers that may be woken, in any order.
        clock: The database's clock, for due times.
    """

    def __init__(
        self,
        *,
        workers: Callable[[], Iterable[Wakeable]],
        clock: DbClock,
    ) -> None:
        self._workers = workers
        self._clock = clock
        self._blocked: asyncio.TimerHandle | None = None
        self._unserved: Wake | None = None
        self._collected: list[Wake] | None = None
        self._paced: WeakSet[Wakeable] = WeakSet()
        self._left_over = False  # whether a paced worker has left jobs that no other worker was woken for
        self._behind = Wake()  # the latest wake with set-backs
        self._sent_back: list[Wakeable] = []  # workers that received it; cleared when one runs out of jobs
        self._repeated: deque[Wake] = deque(maxlen=16)  # the set-backs of the latest unanswered wakes
        self._due: list[float] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._sleeper = ThreadPoolExecutor(1, thread_name_prefix="waker")
        self._sleep: asyncio.Future[None] | None = None

    # ---- jobs

    def job(self, queue: str, lanes: Iterable[Lane], at: float, name: int | None = None) -> None:
        """Wake a worker, now or later, for a job enqueued in one of *lanes*. *at* is its due time in epoch seconds on
        the database's clock. *name* is its id, if it was enqueued alone.
        """
        due_in = at - self._clock.now()
        if due_in > _AT_ONCE_S:
            self.due_in(due_in)
            return
        # A job committed long after its timestamp is behind the lane marks. Tell the worker how far back to read.
        set_back: tuple[SetBack, ...] = ()
        if due_in < -_LATE_COMMIT_S:
            at_us = int(at * 1e6) - 1
            set_back = tuple(SetBack(lane.queue, lane.priority, at_us) for lane in lanes)
        if self._collected is None:
            self.wake(Wake(queue, set_back, job=name), "notice")
        else:
            self._collected.append(Wake(queue, set_back, job=name))

    @contextmanager
    def together(self) -> Iterator[None]:
        """Wake workers only once all jobs of the block are known, such as those of one transaction.

        A worker that knew only the first job would claim it, even if a later one is more urgent.
        """
        self._collected = wakes = list[Wake]()
        try:
            yield
        finally:
            self._collected = None
            if wakes:
                for_all = reduce(_both, wakes)
                for _ in wakes:
                    self.wake(for_all, "notice")

    def due_in(self, seconds: float) -> None:
        """Schedule a wake for a job that is due in *seconds*."""
        if seconds > _FAR_S:
            return  # a poll will see it long before it is due
        due = time.monotonic() + max(0.0, seconds)
        if len(self._due) >= _MOST_DUE:
            if due >= max(self._due):
                return
            self._due = sorted(self._due)[: _MOST_DUE // 2]
        heapq.heappush(self._due, due)
        self._arm()

    def _arm(self) -> None:
        if not self._due or self._sleep is not None:
            return
        if self._timer is not None:
            if self._timer_at <= self._due[0]:
                return
            self._timer.cancel()
        self._timer_at = self._due[0]
        self._timer = asyncio.get_running_loop().call_later(remaining(self._timer_at - _COARSE_S), self._near)

    def _near(self) -> None:
        """Sleep precisely until the due time. A rate_key never makes up for lateness: at 50/s, 1 ms costs 5%."""
        self._timer = None
        at = self._timer_at - _ON_ITS_WAY_S
        if remaining(at):
            self._sleep = asyncio.get_running_loop().run_in_executor(self._sleeper, lambda: time.sleep(remaining(at)))
            self._sleep.add_done_callback(lambda _: self._ring())
        else:
            self._ring()

    def _ring(self) -> None:
        self._sleep = None
        now = time.monotonic()
        rang = False
        while self._due and self._due[0] <= now + _AT_ONCE_S:
            heapq.heappop(self._due)
            rang = True
        if rang:
            self.wake(Wake(), "due")
        self._arm()

    # ---- workers

    def wake(self, message: Wake, reason: str) -> None:
        """Wake the least busy of the hungry workers. If there is none, keep *message* for the next one."""
        best = self._least_busy(paced=False) or self._least_busy(paced=True)
        if best is None:
            self._unserved = message if self._unserved is None else _both(self._unserved, message)
            return
        self._send(best, message, reason)

    def _least_busy(self, *, paced: bool) -> Wakeable | None:
        best: Wakeable | None = None
        least = 0
        for worker in self._workers():
            if worker.hungry and (worker in self._paced) == paced:
                load = worker.load
                if best is None or load < least:
                    best, least = worker, load
                if load == 0:
                    break
        return best

    def _send(self, worker: Wakeable, message: Wake, reason: str) -> None:
        if message.set_back or message.all_back_to_us is not None:
            if self._sent_back:
                message = _both(self._behind, message)
            self._behind, self._sent_back = message, [worker]
        elif self._sent_back and not self._was_sent_back(worker):
            message = _both(self._behind, message)
            self._sent_back.append(worker)
        worker.hungry = False
        worker.woken_at = time.monotonic()
        worker.wake(message)
        metrics().wakes.labels(reason).inc()
        asyncio.get_running_loop().call_later(_ANSWER_S, self._check, worker, worker.woken_at, message)

    def _was_sent_back(self, worker: Wakeable) -> bool:
        return any(sent_back is worker for sent_back in self._sent_back)

    def _check(self, worker: Wakeable, woken_at: float, message: Wake) -> None:
        """Wake another worker if this one has not answered: it may be stopped or blocked."""
        if worker.woken_at != woken_at:
            return
        # Reading from far back may itself be what takes so long, so a set-back is repeated only once.
        set_backs = Wake(None, message.set_back, message.all_back_to_us)
        if set_backs in self._repeated:
            message = Wake(message.queue, job=message.job)
        else:
            self._repeated.append(set_backs)
        self.wake(message, "no_answer")

    def hungry(self, worker: Wakeable, next_s: float | None, blocked: bool = False) -> None:
        """Record that *worker* has claimed, and still has room for more jobs.

        Args:
            next_s: Seconds until the next job is due, if there is one.
            blocked: Whether it found jobs that are held back by their queue's concurrency limit.
        """
        worker.woken_at = 0.0
        worker.hungry = True
        self._paced.discard(worker)
        if self._was_sent_back(worker):
            self._sent_back.clear()
        if blocked and self._blocked is None:
            pause = _BLOCKED_S * random.uniform(0.8, 1.2)
            self._blocked = asyncio.get_running_loop().call_later(pause, self._look_for_permits)
        if next_s is not None:
            self.due_in(next_s)
        if self._unserved is not None:
            message, self._unserved = self._unserved, None
            self.wake(message, "unserved")
        elif self._left_over:
            self.wake(Wake(), "more")
        self._left_over = False

    def paced(self, worker: Wakeable, found: bool) -> None:
        """Record that *worker* has room only for some kinds. If it was woken or has *found* a job, it may have left
        others, so wake a worker that is not paced.
        """
        was_woken, worker.woken_at, worker.hungry = worker.woken_at, 0.0, True
        self._paced.add(worker)
        if was_woken or found:
            if (other := self._least_busy(paced=False)) is not None:
                self._send(other, Wake(), "more")
            else:
                self._left_over = True
        if self._unserved is not None:
            message, self._unserved = self._unserved, None
            self.wake(message, "unserved")

    def _look_for_permits(self) -> None:
        self._blocked = None
        self.wake(Wake(), "place")

    def more(self, worker: Wakeable) -> None:
        """Wake another worker, because *worker* claimed all it could take and there may be more jobs."""
        worker.woken_at = 0.0
        worker.hungry = False
        # Busy workers claim again by themselves. One that has yet to answer may be claiming by id, and then does not.
        if any(other.hungry or other.woken_at for other in self._workers()):
            self.wake(Wake(), "more")

    def close(self) -> None:
        """Stop the timers."""
        for timer in (self._timer, self._sleep, self._blocked):
            if timer is not None:
                timer.cancel()
        self._due.clear()


def _both(first: Wake, second: Wake) -> Wake:
    """Merge two wakes. More than 100 set-backs are collapsed into a single one for all lanes."""
    points: dict[tuple[str, int], int] = {}
    for queue, priority, at_us in (*first.set_back, *second.set_back):
        key = (queue, priority)
        points[key] = min(at_us, points.get(key, at_us))
    backs = [at for at in (first.all_back_to_us, second.all_back_to_us) if at is not None]
    if len(points) > 100:
        backs.append(min(points.values()))
        points = {}
    return Wake(
        first.queue if first.queue == second.queue else None,
        tuple(SetBack(queue, priority, at) for (queue, priority), at in points.items()),
        min(backs) if backs else None,
    )
