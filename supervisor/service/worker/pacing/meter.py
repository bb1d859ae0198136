"""Measures how much each running job uses its worker's interpreter.

    a job in a thread   the processor time of that thread
    an async job        a share of all other processor time: of the event loop, and of threads such as `to_thread`

Threads that compute without the interpreter lock, as in numpy or zlib, do not delay each other. So the time of other
threads is not counted while they are seen to run at the same moment as this one.

Always true: nothing here waits, and a short job pays only for one reading of its thread's clock. If the system has
no clock for each thread, all jobs are measured like async jobs.

Elsewhere: what follows from the measurements (rule.py).
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from supervisor.core.runtime.platform import threads
from supervisor.service.worker.state.run import Run

_BUSY_SHARE: Final = 0.9
"""The share of a core from which the interpreter is used up. The rest is noise, such as the worker's own timers."""
_MAX_NOISE_S: Final = 0.005
"""More processor time than this is charged to jobs, however long the period was."""
_PROBE_S: Final = 0.0002
"""For how long a measurement keeps the interpreter lock: longer than a thread takes to notice that it must wait."""
_MAX_CHECKED_THREADS: Final = 4
"""Reading the state of a thread gives the interpreter away, so only the likeliest threads are read."""
_CONTENDED_S: Final = 0.005 * _MAX_CHECKED_THREADS
"""If other threads use so much time during those readings, they had a whole turn with the interpreter for each."""


class _ThisThread(threading.local):
    def __init__(self) -> None:
        self.id = threading.get_native_id() if threads.has_clocks() else 0


this_thread: Final = _ThisThread()
"""Its `id` is the system's number for the calling thread, or 0 if threads have no clocks."""


class InterpreterMeter:
    """The measurements of one worker. Use it only on the worker's event loop."""

    def __init__(self) -> None:
        self.is_saturated = False
        """Whether the interpreter has used a whole core between the last two measurements."""
        self.total_cpu_s = 0.0
        """The processor time of all jobs, as far as `measure` has seen it."""
        self.ended_at = 0.0
        """When a job last ended, in this period or an earlier one."""
        self._is_parallel = False
        self._sleeps = threads.voluntary_context_switches()
        self._restart(time.monotonic())

    def _restart(self, now: float) -> None:
        self.measured_at = now
        self.runs_ended = 0
        """How many jobs have ended in this period. They get their share of the event loop's time up to `ended_at`."""
        self._process_s = time.process_time()
        self._loop_s = time.thread_time()
        self._job_threads_s = 0.0  # of jobs in threads, during this period

    def read_thread_cpu(self, run: Run) -> float:
        """Add to `run.interpreter_time_s` what its thread has used since the last reading, and return that amount."""
        if (clock_s := threads.processor_s(run.thread)) is None:
            return 0.0
        used_s, run.thread_cpu_s = clock_s - run.thread_cpu_s, clock_s
        self._job_threads_s += used_s
        if self._is_parallel:
            return 0.0
        run.interpreter_time_s += used_s
        return used_s

    def measure(self, runs: Collection[Run], now: float, weight: Callable[[str], int]) -> dict[Run, float]:
        """Add to the `interpreter_time_s` of *runs* what they have used in this period. Return the amounts above 0.

        Async jobs cannot be told apart, so only those whose kinds have the highest *weight* are charged.
        """
        elapsed_s = now - self.measured_at
        sleeps = threads.voluntary_context_switches()
        noise_s = min((1 - _BUSY_SHARE) * elapsed_s, _MAX_NOISE_S)
        total_s = time.process_time() - self._process_s
        loop_s = time.thread_time() - self._loop_s
        if any(not run.ended for run in runs):
            self._is_parallel = total_s - loop_s > elapsed_s / 2 and _others_run_in_parallel()
        with_lock_s = loop_s if self._is_parallel else total_s
        # On a busy machine, an event loop that never sleeps gets less than a core.
        self.is_saturated = with_lock_s >= _BUSY_SHARE * elapsed_s or 0 < sleeps == self._sleeps
        self._sleeps = sleeps
        used = {run: used_s for run in runs if run.thread and (used_s := self.read_thread_cpu(run))}
        unattributed_s = loop_s if self._is_parallel else total_s - self._job_threads_s
        if unattributed_s > noise_s and (sharing_runs := [run for run in runs if _shares_clock(run)]):
            weights = {kind: weight(kind) for kind in {run.job.kind for run in sharing_runs}}
            highest = max(weights.values())
            charged = [run for run in sharing_runs if weights[run.job.kind] == highest]
            after_last_end_s = unattributed_s - max(0.0, self.ended_at - self.measured_at)
            each_s = max(unattributed_s / (len(charged) + self.runs_ended), after_last_end_s / len(charged))
            for run in charged if each_s * len(charged) > noise_s else ():
                used[run] = min(each_s, (run.ended or now) - run.started)
                run.interpreter_time_s += used[run]
        self.total_cpu_s += sum(used.values())
        self._restart(now)
        return used

    def is_busy_with(self, runs: Sequence[Run], used: Mapping[Run, float]) -> bool:
        """Whether the interpreter is used up, and one of *runs* has a part in that. *used* is the last measurement."""
        if used.keys().isdisjoint(runs):
            return self.is_any_runnable(runs)
        if self.is_saturated:
            return True
        before_s = time.process_time() - time.thread_time()
        if self.is_any_runnable(sorted(used, key=used.__getitem__)):
            return True
        # In a crowd, only the thread that has the interpreter lock is runnable, and it may not be among those read.
        return len(used) > _MAX_CHECKED_THREADS and time.process_time() - time.thread_time() - before_s >= _CONTENDED_S

    def is_any_runnable(self, runs: Sequence[Run]) -> bool:
        """Whether one of the last few *runs* is ready to compute. On a busy machine it may not have used any time."""
        if self._is_parallel:
            return False
        last_runs = runs[-_MAX_CHECKED_THREADS:]
        ids = [run.thread for run in reversed(last_runs) if not _shares_clock(run) and run.outcome is None]
        if any(map(_shares_clock, last_runs)):
            ids += _helper_threads()[-_MAX_CHECKED_THREADS:]
        return not all(ids) or any(map(threads.is_runnable, ids))  # a job without a thread has yet to get its turn


def _shares_clock(run: Run) -> bool:
    """Whether the time of *run* cannot be read from a thread of its own."""
    return not threads.has_clocks() or (run.handler is not None and run.handler.is_async)


def _helper_threads() -> list[int]:
    """The threads to which async handlers may have passed work."""
    others = (thread for thread in threading.enumerate() if thread is not threading.current_thread())
    return [thread.native_id for thread in others if thread.native_id and not thread.name.startswith("job-")]


def _others_run_in_parallel() -> bool:
    """Whether other threads use a processor while this one briefly keeps the interpreter lock."""
    ids = [
        thread.native_id
        for thread in threading.enumerate()
        if thread is not threading.current_thread() and thread.native_id
    ]
    before_s = threads.other_threads_cpu_s(ids)
    started_at, own_s = time.perf_counter(), time.thread_time()
    while (elapsed_s := time.perf_counter() - started_at) < _PROBE_S:
        pass
    kept_running = time.thread_time() - own_s > _BUSY_SHARE * elapsed_s and elapsed_s < 5 * _PROBE_S
    return kept_running and threads.other_threads_cpu_s(ids) - before_s > _BUSY_SHARE * elapsed_s
