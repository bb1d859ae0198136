"""Notices that a timeout has passed while another job may have frozen the worker, which has since come back.

Such a run is stopped without a charge, and its job runs alone next. That does not apply to a run that is known to have
blocked the worker itself. A thread checks who is at work while the event loop misses its ticks:

    a run whose task is on the event loop      unless a thread may have taken the interpreter lock away from that task
    a run whose thread uses the processor      nobody has held it up

Always true: the thread starts with the first run that has a timeout, and sleeps while the worker has no job.

Elsewhere: a worker that stays frozen (service/parent/workers/watchdogs/timeout_watchdog.py).
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from supervisor.core.patches.stacks import owner_of
from supervisor.core.runtime.platform.threads import processor_s
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.pacing.meter import this_thread
from supervisor.service.worker.state.run import Run, RunKey

_FROZEN_S: Final = 1.5  # without a tick; the parent calls a worker blocked after the same time
_SAMPLE_S: Final = 0.25
_LATE_S: Final = 2 * _SAMPLE_S  # for a tick or a sample
_COMPUTING_SHARE: Final = 0.1  # of a core; waiting for the interpreter lock takes far less


class FreezeWatch:
    """The freezes of a worker with these *running* jobs. *ended_at* returns when its last run has ended."""

    def __init__(self, running: Mapping[RunKey, Run], board: Scoreboard, ended_at: Callable[[], float]) -> None:
        self._running = running
        self._board = board
        self._ended_at = ended_at
        self._loop = asyncio.get_running_loop()
        self._loop_thread = this_thread.id
        self._ticked_at = time.monotonic()
        self._last_freeze = (0.0, 0.0)  # from and until when the worker was last frozen
        self._at_work_s: dict[RunKey, float] = {}  # since the last tick
        self._at_work_in_freeze_s: dict[RunKey, float] = {}
        self._clocks = {self._loop_thread: time.thread_time()}  # of threads, as of the last sample
        self._wake_sampler = threading.Event()
        self._has_thread = False
        self._sampled_at = 0.0
        self.is_sampling = False

    def tick(self) -> None:
        """Note that the event loop runs."""
        previous_tick = self._ticked_at
        self._ticked_at = time.monotonic()
        if self._ticked_at - previous_tick > _FROZEN_S:
            self._last_freeze = (previous_tick, self._ticked_at)
            self._at_work_in_freeze_s = self._at_work_s
        self._at_work_s = {}
        if not self._running:
            self.is_sampling = False

    def may_have_delayed(self, run: Run) -> bool:
        """Whether another job may have made *run* miss its deadline. A protected run cannot be repeated to find out."""
        self.tick()
        since = max(self._last_freeze[0], run.started)
        until = self._last_freeze[1]
        had_other_runs = len(self._running) > len(run.batch_runs or (run,)) or self._ended_at() > since
        was_frozen = until - since > _FROZEN_S and run.deadline <= until and had_other_runs
        own_s = self._at_work_in_freeze_s.get(run.key, 0.0)
        return was_frozen and not run.protected and not _is_to_blame(run, own_s, until - since)

    def begin_sampling(self) -> None:
        """Call this before a run with a timeout starts, unless `is_sampling`."""
        self.is_sampling, self._sampled_at = True, time.monotonic()
        self._clocks = {self._loop_thread: time.thread_time()}
        self._wake_sampler.set()
        if not self._has_thread:
            with suppress(RuntimeError):  # at the limit of threads, the cause of a freeze is simply unknown
                threading.Thread(target=self._keep_sampling, name="supervisor-freezes", daemon=True).start()
                self._has_thread = True

    def _keep_sampling(self) -> None:
        while True:
            self._wake_sampler.wait(_SAMPLE_S if self.is_sampling else None)
            self._wake_sampler.clear()
            with suppress(MemoryError):  # only this sample is lost
                self._sample()

    def _sample(self) -> None:
        task = asyncio.current_task(self._loop)
        now = time.monotonic()
        ticked_at, at_work_s = self._ticked_at, self._at_work_s
        runs = [run for run in [*self._running.values()] if run.outcome is None]
        period_s, self._sampled_at = now - self._sampled_at, now
        computing = self._computing_threads(runs, period_s)
        if now - ticked_at < _LATE_S:
            return
        if period_s > _LATE_S and self._has_other_suspect(now - period_s + _LATE_S, computing):
            task = None  # this thread had to wait for the interpreter lock, and so may that task
        owner = None if task is None else owner_of(task)
        for run in runs:
            first = run.batch_runs[0] if run.batch_runs else run
            if first is owner or (task is not None and task is first.task) or first.thread in computing:
                at_work_s[run.key] = at_work_s.get(run.key, 0.0) + min(period_s, now - run.started)
            frozen_s = now - max(ticked_at, run.started)
            if run.deadline <= now and _is_to_blame(run, at_work_s.get(run.key, 0.0), frozen_s) and not run.ended:
                self._board.note_froze_worker(run.entry)

    def _has_other_suspect(self, late_at: float, computing: set[int]) -> bool:
        """Whether a run other than the current task may have kept the interpreter lock beyond *late_at*.

        This thread need not be the first to get the lock after a freeze, so that run may have ended by now.
        """
        calls = (run.batch_runs[0] if run.batch_runs else run for run in [*self._running.values()])
        runs = [run for run in calls if not run.ended or run.ended > late_at]
        if self._ended_at() > late_at or any(run.ended and not _is_in_thread(run) for run in runs):
            return True  # the event loop has moved on
        # A thread with an `awaited_task` is only waiting for the event loop.
        has_threads = any(_is_in_thread(run) and run.awaited_task is None for run in runs)
        return has_threads and self._loop_thread not in computing

    def _computing_threads(self, runs: list[Run], period_s: float) -> set[int]:
        """The threads that have used more of the processor than they could have before a freeze in this period."""
        initial_clocks = {run.thread: run.thread_cpu_s for run in runs if run.deadline < math.inf} | {
            self._loop_thread: 0.0
        }
        previous_clocks = self._clocks
        self._clocks = {thread: processor_s(thread) or 0.0 for thread in initial_clocks if thread}
        threshold_s = _COMPUTING_SHARE * period_s + (_SAMPLE_S if period_s > _LATE_S else 0.0)
        return {
            thread
            for thread, used_s in self._clocks.items()
            if used_s - previous_clocks.get(thread, initial_clocks[thread]) > threshold_s
        }


def _is_in_thread(run: Run) -> bool:
    """Whether the handler of *run* is called in a thread. `run.thread` is 0 on systems without a clock for each."""
    return bool(run.thread) or (run.handler is not None and not run.handler.is_async)


def _is_to_blame(run: Run, at_work_s: float, frozen_s: float) -> bool:
    """Whether *run* was at work for half of a freeze, or for half of its timeout. One sample proves nothing."""
    return at_work_s >= max(_LATE_S, min(frozen_s, run.deadline - run.started) / 2)
