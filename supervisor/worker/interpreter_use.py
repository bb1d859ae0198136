"""Measures how much each running job uses its worker's interpreter.

    a job in a thread   the processor time of that thread
    an async job        a share of all other processor time: of the event loop, and of threads such as `to_thread`

Threads that compute without the interpreter lock, as in numpy or zlib, do not delay each other. So the time of other
threads is not counted while they are seen to run at the same moment as this one.

Always true: nothing here waits, and a short job pays only for one reading of its thread's clock. If the system has
no clock for each thread, all jobs are measured like async jobs.

Elsewhere: what follows from the measurements (pacing.py).
"""

import threading
import time
from collections.abc import Callable, Collection, Sequence
from typing import Final

from supervisor.runtime.platform import threads
from supervisor.worker.run import Run

_NOISE: Final = 0.05  # the share of a core that the worker's own timers may use
_MOST_NOISE_S: Final = 0.01  # on a busy machine, a computing job may get no larger share than that
_PROBE_ABOVE: Final = 0.25
_PROBE_S: Final = 0.0002
_MOST_CHECKED: Final = 4


class _ThisThread(threading.local):
    def __init__(self) -> None:
        self.id = threading.get_native_id() if threads.has_clocks() else 0


this_thread: Final = _ThisThread()
"""Its `id` is the system's number for the calling thread, or 0 if threads have no clocks."""


class InterpreterMeter:
    """The measurements of one worker. Use it only on the worker's event loop."""

    def __init__(self) -> None:
        self.share = 0.0
        """How much of a core the interpreter has used between the last two measurements."""
        self._is_parallel = False
        self.restart(time.monotonic())

    def restart(self, now: float) -> None:
        """Begin the next period, and attribute the time so far to no job."""
        self.measured_at = now
        self._process_s, self._loop_s = time.process_time(), time.thread_time()
        self._of_threads_s = 0.0  # of jobs in threads, during this period

    def read_thread(self, run: Run) -> float:
        """Add to `run.used_s` what the thread of *run* has used since the last reading, and return that amount."""
        if (seen_s := threads.processor_s(run.thread)) is None:
            return 0.0
        used_s, run.thread_s = seen_s - run.thread_s, seen_s
        self._of_threads_s += used_s
        if self._is_parallel:
            return 0.0
        run.used_s += used_s
        return used_s

    def measure(
        self, runs: Collection[Run], ended: int, moved_at: float, now: float, suspicion: Callable[[Run], int]
    ) -> dict[Run, float]:
        """Add to the `used_s` of *runs* what each has used in this period, and return these amounts.

        Args:
            ended: How many other jobs have ended in this period. They get their share of the event loop's time.
            moved_at: When a job last started or ended. They get no share of the time since.
            suspicion: Ranks async jobs. Only those with the highest rank are charged, since they cannot be told apart.
        """
        elapsed_s = now - self.measured_at
        total_s, loop_s = time.process_time() - self._process_s, time.thread_time() - self._loop_s
        self._is_parallel = bool(runs) and total_s - loop_s > _PROBE_ABOVE * elapsed_s and _others_run_in_parallel()
        self.share = (loop_s if self._is_parallel else total_s) / elapsed_s
        used = {run: self.read_thread(run) for run in runs if run.thread}
        rest_s = loop_s if self._is_parallel else total_s - self._of_threads_s
        if rest_s > min(_NOISE * elapsed_s, _MOST_NOISE_S) and (shared := [run for run in runs if _shares(run)]):
            highest = max(map(suspicion, shared))
            charged = [run for run in shared if suspicion(run) == highest]
            since_s = rest_s - max(0.0, moved_at - self.measured_at)
            each_s = max(rest_s / (len(charged) + ended), since_s / len(charged))
            for run in charged:
                used[run] = min(each_s, (run.ended or now) - run.started)
                run.used_s += used[run]
        self.restart(now)
        return used

    def waits_for_processor(self, runs: Sequence[Run]) -> bool:
        """Whether one of the last few *runs* is ready to compute. On a busy machine it may not have used any time."""
        if self._is_parallel:
            return False
        newest = runs[-_MOST_CHECKED:]
        ids = [run.thread for run in newest if not _shares(run) and run.outcome is None]
        if any(map(_shares, newest)) and self.share < _PROBE_ABOVE:
            ids += _helper_threads()[-_MOST_CHECKED:]
        return not all(ids) or any(map(threads.is_runnable, ids))  # a job without a thread has yet to get its turn


def _shares(run: Run) -> bool:
    """Whether the time of *run* cannot be read from a thread of its own."""
    return not threads.has_clocks() or (run.handler is not None and run.handler.is_async)


def _helper_threads() -> list[int]:
    """The threads to which async handlers may have passed work."""
    others = (one for one in threading.enumerate() if one is not threading.current_thread())
    return [one.native_id for one in others if one.native_id and not one.name.startswith("job-")]


def _others_run_in_parallel() -> bool:
    """Whether other threads use a processor while this one briefly keeps the interpreter lock."""
    ids = [one.native_id for one in threading.enumerate() if one is not threading.current_thread() and one.native_id]
    before_s = threads.others_processor_s(ids)
    began, own_s = time.perf_counter(), time.thread_time()
    while (elapsed_s := time.perf_counter() - began) < _PROBE_S:
        pass
    kept_running = time.thread_time() - own_s > 0.8 * elapsed_s and elapsed_s < 5 * _PROBE_S
    return kept_running and threads.others_processor_s(ids) - before_s > 0.75 * elapsed_s
