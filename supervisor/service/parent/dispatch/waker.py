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

Elsewhere: the content of notifications (notifications.py); lane marks (service/worker/claiming/claim_order.py).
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
from typing import Final
from weakref import WeakSet

from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Lane
from supervisor.core.runtime.clock import DbClock, remaining
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.messages import SetBack, Wake

_ANSWER_TIMEOUT_S: Final = 0.1
_MAX_DUE_TIMES: Final = 1000
_MAX_SET_BACKS: Final = 100
_DUE_TOLERANCE_S: Final = 0.001
_PRECISE_SLEEP_S: Final = 0.002  # loop timers can be 1 ms off, so a thread sleeps for this final stretch
_WAKE_LATENCY_S: Final = 0.0004  # approximate latency from the timer to the claim
_PERMIT_RETRY_S: Final = 0.5
_LATE_COMMIT_S: Final = 0.2
_MAX_TIMER_S: Final = 3600.0


class Waker:
    """Wakes workers.

    Args:
        workers: Returns the workers that may be woken, in any order.
        clock: The database's clock, for due times.
    """

    def __init__(
        self,
        *,
        workers: Callable[[], Iterable[WorkerProcess]],
        clock: DbClock,
    ) -> None:
        self._workers = workers
        self._clock = clock
        self._permit_timer: asyncio.TimerHandle | None = None
        self._pending_wake: Wake | None = None
        self._batched_wakes: list[Wake] | None = None
        self._paced_workers: WeakSet[WorkerProcess] = WeakSet()
        self._has_leftover_jobs = False  # whether a paced worker has left jobs that no other worker was woken for
        self._set_back_wake = Wake()  # the latest wake with set-backs
        self._set_back_workers: list[WorkerProcess] = []  # workers that received it; cleared when one runs out of jobs
        self._repeated_set_backs: deque[Wake] = deque(maxlen=16)  # the set-backs of the latest unanswered wakes
        self._due_times: list[float] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._sleep_executor = ThreadPoolExecutor(1, thread_name_prefix="waker")
        self._sleep: asyncio.Future[None] | None = None

    # ---- jobs

    def wake_for_job(self, queue: str, lanes: Iterable[Lane], due_at: float, job_id: int | None = None) -> None:
        """Wake a worker, now or later, for a job enqueued in one of *lanes*. *due_at* is its due time in epoch seconds
        on the database's clock. *job_id* is its id, if it was enqueued alone.
        """
        due_in = due_at - self._clock.now()
        if due_in > _DUE_TOLERANCE_S:
            self.schedule_wake(due_in)
            return
        # A job committed long after its timestamp is behind the lane marks. Tell the worker how far back to read.
        set_back: tuple[SetBack, ...] = ()
        if due_in < -_LATE_COMMIT_S:
            at_us = int(due_at * 1e6) - 1
            set_back = tuple(SetBack(lane.queue, lane.priority, at_us) for lane in lanes)
        if self._batched_wakes is None:
            self.wake(Wake(queue, set_back, job=job_id), "notice")
        else:
            self._batched_wakes.append(Wake(queue, set_back, job=job_id))

    def would_wake_now(self, due_at: float) -> bool:
        """Whether `wake_for_job` would do nothing but wake a worker at once: the job is due, was not committed late,
        has arrived alone, and some worker may have room for it.
        """
        return (
            self._batched_wakes is None
            and -_LATE_COMMIT_S <= due_at - self._clock.now() <= _DUE_TOLERANCE_S
            and any(worker.hungry or worker.woken_at for worker in self._workers())
        )

    @contextmanager
    def deferring_wakes(self) -> Iterator[None]:
        """Wake workers only once all jobs of the block are known, such as those of one transaction.

        A worker that knew only the first job would claim it, even if a later one is more urgent.
        """
        self._batched_wakes = wakes = list[Wake]()
        try:
            yield
        finally:
            self._batched_wakes = None
            if wakes:
                merged_wake = reduce(_merge_wakes, wakes)
                for _ in wakes:
                    self.wake(merged_wake, "notice")

    def schedule_wake(self, seconds: float) -> None:
        """Schedule a wake for a job that is due in *seconds*."""
        if seconds > _MAX_TIMER_S:
            return  # a poll will see it long before it is due
        due_at = time.monotonic() + max(0.0, seconds)
        if len(self._due_times) >= _MAX_DUE_TIMES:
            if due_at >= max(self._due_times):
                return
            self._due_times = sorted(self._due_times)[: _MAX_DUE_TIMES // 2]
        heapq.heappush(self._due_times, due_at)
        self._arm_timer()

    def _arm_timer(self) -> None:
        if not self._due_times or self._sleep is not None:
            return
        if self._timer is not None:
            if self._timer_at <= self._due_times[0]:
                return
            self._timer.cancel()
        self._timer_at = self._due_times[0]
        delay_s = remaining(self._timer_at - _PRECISE_SLEEP_S)
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._sleep_until_due)

    def _sleep_until_due(self) -> None:
        """Sleep precisely until the due time. A rate_key never makes up for lateness: at 50/s, 1 ms costs 5%."""
        self._timer = None
        wake_at = self._timer_at - _WAKE_LATENCY_S
        if remaining(wake_at):
            loop = asyncio.get_running_loop()
            self._sleep = loop.run_in_executor(self._sleep_executor, lambda: time.sleep(remaining(wake_at)))
            self._sleep.add_done_callback(lambda _: self._wake_if_due())
        else:
            self._wake_if_due()

    def _wake_if_due(self) -> None:
        self._sleep = None
        now = time.monotonic()
        any_due = False
        while self._due_times and self._due_times[0] <= now + _DUE_TOLERANCE_S:
            heapq.heappop(self._due_times)
            any_due = True
        if any_due:
            self.wake(Wake(), "due")
        self._arm_timer()

    # ---- workers

    def wake(self, message: Wake, reason: str) -> None:
        """Wake the least busy of the hungry workers. If there is none, keep *message* for the next one."""
        least_busy = self._least_busy(paced=False) or self._least_busy(paced=True)
        if least_busy is None:
            self._pending_wake = message if self._pending_wake is None else _merge_wakes(self._pending_wake, message)
            return
        self._send(least_busy, message, reason)

    def _least_busy(self, *, paced: bool) -> WorkerProcess | None:
        least_busy: WorkerProcess | None = None
        min_load = 0
        for worker in self._workers():
            if worker.hungry and (worker in self._paced_workers) == paced:
                load = worker.load
                if least_busy is None or load < min_load:
                    least_busy, min_load = worker, load
                if load == 0:
                    break
        return least_busy

    def _send(self, worker: WorkerProcess, message: Wake, reason: str) -> None:
        if message.set_back or message.all_back_to_us is not None:
            if self._set_back_workers:
                message = _merge_wakes(self._set_back_wake, message)
            self._set_back_wake, self._set_back_workers = message, [worker]
        elif self._set_back_workers and not self._has_received_set_back(worker):
            message = _merge_wakes(self._set_back_wake, message)
            self._set_back_workers.append(worker)
        worker.hungry = False
        worker.woken_at = time.monotonic()
        worker.wake(message)
        metrics().wakes.labels(reason).inc()
        asyncio.get_running_loop().call_later(_ANSWER_TIMEOUT_S, self._check_answered, worker, worker.woken_at, message)

    def _has_received_set_back(self, worker: WorkerProcess) -> bool:
        return any(recipient is worker for recipient in self._set_back_workers)

    def _check_answered(self, worker: WorkerProcess, woken_at: float, message: Wake) -> None:
        """Wake another worker if this one has not answered: it may be stopped or blocked."""
        if worker.woken_at != woken_at:
            return
        # Reading from far back may itself be what takes so long, so a set-back is repeated only once.
        set_backs = Wake(None, message.set_back, message.all_back_to_us)
        if set_backs in self._repeated_set_backs:
            message = Wake(message.queue, job=message.job)
        else:
            self._repeated_set_backs.append(set_backs)
        self.wake(message, "no_answer")

    def mark_hungry(self, worker: WorkerProcess, next_s: float | None, blocked: bool = False) -> None:
        """Record that *worker* has claimed, and still has room for more jobs.

        Args:
            next_s: Seconds until the next job is due, if there is one.
            blocked: Whether it found jobs that are held back by their queue's concurrency limit.
        """
        worker.woken_at = 0.0
        worker.hungry = True
        self._paced_workers.discard(worker)
        if self._has_received_set_back(worker):
            self._set_back_workers.clear()
        if blocked and self._permit_timer is None:
            pause = _PERMIT_RETRY_S * random.uniform(0.8, 1.2)
            self._permit_timer = asyncio.get_running_loop().call_later(pause, self._wake_for_permits)
        if next_s is not None:
            self.schedule_wake(next_s)
        if self._pending_wake is not None:
            message, self._pending_wake = self._pending_wake, None
            self.wake(message, "unserved")
        elif self._has_leftover_jobs:
            self.wake(Wake(), "more")
        self._has_leftover_jobs = False

    def mark_paced(self, worker: WorkerProcess, found: bool) -> None:
        """Record that *worker* has room only for some kinds. If it was woken or has *found* a job, it may have left
        others, so wake a worker that is not paced.
        """
        was_woken = worker.woken_at != 0.0
        worker.woken_at = 0.0
        worker.hungry = True
        self._paced_workers.add(worker)
        if was_woken or found:
            if (other := self._least_busy(paced=False)) is not None:
                self._send(other, Wake(), "more")
            else:
                self._has_leftover_jobs = True
        if self._pending_wake is not None:
            message, self._pending_wake = self._pending_wake, None
            self.wake(message, "unserved")

    def _wake_for_permits(self) -> None:
        self._permit_timer = None
        self.wake(Wake(), "place")

    def wake_another(self, worker: WorkerProcess) -> None:
        """Wake another worker, because *worker* claimed all it could take and there may be more jobs."""
        worker.woken_at = 0.0
        worker.hungry = False
        # Busy workers claim again by themselves. One that has yet to answer may be claiming by id, and then does not.
        if any(other.hungry or other.woken_at for other in self._workers()):
            self.wake(Wake(), "more")

    def close(self) -> None:
        """Stop the timers."""
        for timer in (self._timer, self._sleep, self._permit_timer):
            if timer is not None:
                timer.cancel()
        self._due_times.clear()


def _merge_wakes(first: Wake, second: Wake) -> Wake:
    """Merge two wakes. Too many set-backs are collapsed into a single one for all lanes."""
    earliest_us: dict[tuple[str, int], int] = {}
    for queue, priority, at_us in (*first.set_back, *second.set_back):
        key = (queue, priority)
        earliest_us[key] = min(at_us, earliest_us.get(key, at_us))
    all_lanes_us = [at for at in (first.all_back_to_us, second.all_back_to_us) if at is not None]
    if len(earliest_us) > _MAX_SET_BACKS:
        all_lanes_us.append(min(earliest_us.values()))
        earliest_us = {}
    return Wake(
        first.queue if first.queue == second.queue else None,
        tuple(SetBack(queue, priority, at) for (queue, priority), at in earliest_us.items()),
        min(all_lanes_us) if all_lanes_us else None,
    )
