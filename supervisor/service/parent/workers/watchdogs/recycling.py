"""Recycles (drains and replaces) workers that exceed a limit on jobs, age or memory.

    it has reached a limit, and its last job has ended (service/worker/state/recycling.py) --.
    it is too old, or has grown too much --------------------------------------+--> drain --> gone
                                                                                      '-- still there after the drain
                                                                                          timeout --> killed

A worker that starts no more jobs, but has idle slots, *retires*: it becomes an extra worker, and its replacement starts
at once. If there is no room for an extra worker, it is *stalled*. The drain timeout then begins when jobs are waiting
for it, and is called off if it can retire after all. A worker that retires because of a stuck thread is never stalled:
it *resumes* claiming, and asks again later.

A worker that has grown too much may keep its jobs beyond the drain timeout, as long as it has stopped growing, the
container has memory to spare, and it is not stalled. The leak is then probably in another kind.

For the limits in the supervisor's settings, one worker is recycled at a time, so that the others keep working. The age
limit also varies by up to a tenth between workers. A worker that has reached SUPERVISOR_MAX_JOBS takes no more jobs
anyway, so it waits for its turn only briefly. The limits of Celery take effect at once.

Always true: recycling never interrupts a protected run (worker/state/run.py). The drain timeout begins when the last
one has ended, and other workers are recycled in the meantime.

A job that outlives every worker would restart forever. So its third consecutive interruption uses an attempt, as does
each further one (`move_jobs` in core/db/schema/functions/060_settle.sql).

Elsewhere: how the next worker starts (fleet.py); limits that make no sense (recycling_warnings.py).
"""

import random
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from supervisor.core.metrics import metrics
from supervisor.core.runtime.clock import remaining
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.stop_budget import KILL_AFTER_DRAIN_S
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.hand_over_messages import STUCK_THREAD, Retire
from supervisor.service.wire.worker_config import Role

_AGE_JITTER: Final = (0.9, 1.1)
_GROWTH_SHARE: Final = 0.1
"""A further share of SUPERVISOR_MAX_RSS_MB at which a worker counts as still growing."""
_MAX_TURN_WAIT_S: Final = 3.0
"""The longest time that a worker at SUPERVISOR_MAX_JOBS waits for another one to exit."""

log = get_logger("fleet")


@dataclass(slots=True)
class _Stall:
    limit: str | None  # None if the worker is draining already
    deadline: float | None = None


@dataclass(slots=True)
class _Oversize:
    """A worker that finishes its jobs after it has grown too much. *grown_mb* is its size halfway to the deadline."""

    deadline: float
    grown_mb: float


class Recycling:
    """Decides which worker is recycled next.

    Args:
        retire: Replaces a worker early, and returns False if it cannot.
        resume: Lets a worker claim again.
    """

    def __init__(
        self, settings: Settings, retire: Callable[[WorkerProcess], bool], resume: Callable[[WorkerProcess], None]
    ) -> None:
        self._retire = retire
        self._resume = resume
        self.has_memory: Callable[[], bool] = lambda: True
        """Returns whether the container has memory to spare."""
        self._oversized: dict[WorkerProcess, _Oversize] = {}
        self._stalled: dict[WorkerProcess, _Stall] = {}
        self._logged_limits: dict[WorkerProcess, str] = {}  # with the limit
        self._settings = settings
        self._max_age_s: dict[WorkerProcess, float] = {}
        self._waiting_since: dict[WorkerProcess, float] = {}  # those at SUPERVISOR_MAX_JOBS
        self._still_busy: set[WorkerProcess] = set()  # those of them that wait to retire
        self._drain_deadlines: dict[WorkerProcess, float] = {}
        self._retired_at: dict[WorkerProcess, float] = {}

    def note_started(self, worker: WorkerProcess) -> None:
        """Note that a worker was started: its age counts from now on."""
        self._max_age_s[worker] = (self._settings.max_age_s or float("inf")) * random.uniform(*_AGE_JITTER)

    def note_exit(self, worker: WorkerProcess) -> None:
        """Note that a worker has exited. The next one may take its turn."""
        for by_worker in (
            self._max_age_s,
            self._waiting_since,
            self._drain_deadlines,
            self._retired_at,
            self._stalled,
            self._logged_limits,
            self._oversized,
        ):
            by_worker.pop(worker, None)
        self._still_busy.discard(worker)

    def recycle_at_limit(self, worker: WorkerProcess, limit: str) -> None:
        """Recycle a worker that has reported a limit."""
        self._stalled.pop(worker, None)
        self._still_busy.discard(worker)
        if limit == "max_jobs" and worker.role is Role.REGULAR:
            self._waiting_since.setdefault(worker, time.monotonic())
            self.recycle_due_workers()
        else:
            self._recycle(worker, limit)

    def retiring(self, worker: WorkerProcess, limit: str | None) -> None:
        """Replace a regular worker early if possible. It starts no more jobs, but some are still running."""
        if limit == "max_jobs":
            self._still_busy.add(worker)
            self._waiting_since[worker] = time.monotonic()
            self.recycle_due_workers()
        else:
            self._retire_or_stall(worker, limit)

    def _retire_or_stall(self, worker: WorkerProcess, limit: str | None) -> None:
        if not self._retire(worker):
            if limit == STUCK_THREAD and worker.state is ProcessState.READY:
                self._resume(worker)
            else:
                self._stalled.setdefault(worker, _Stall(limit))
            return
        self._stalled.pop(worker, None)
        self._retired_at[worker] = time.monotonic()
        if limit is not None:
            self._log(worker, limit)

    def cancel_retirement(self, worker: WorkerProcess) -> None:
        """Note that a retired worker is a regular one again, because its replacement cannot start next to it."""
        limit = self._logged_limits.get(worker) if worker.state is ProcessState.READY else None
        if limit == STUCK_THREAD:
            del self._logged_limits[worker]
            self._resume(worker)
        else:
            self._stalled[worker] = _Stall(limit)

    @property
    def needs_poll(self) -> bool:
        """Whether `note_jobs_waiting` would begin a drain timeout."""
        return bool(self._blocking_stalls())

    def note_jobs_waiting(self) -> None:
        """Begin the drain timeout of the stalled workers, because due jobs have no other worker."""
        for stall in self._blocking_stalls():
            stall.deadline = time.monotonic() + self._settings.drain_timeout_s

    def _blocking_stalls(self) -> list[_Stall]:
        """The stalled workers without a deadline whose replacements could start more jobs than they still run."""
        max_jobs = self._settings.max_jobs
        return [
            stall
            for worker, stall in self._stalled.items()
            if stall.limit is not None and stall.deadline is None and (max_jobs is None or worker.load < max_jobs)
        ]

    def recycle_due_workers(self) -> None:
        """Recycle the workers at SUPERVISOR_MAX_JOBS whose turn has come."""
        for worker, since in list(self._waiting_since.items()):
            if not self._any_worker_is_leaving() or time.monotonic() - since > _MAX_TURN_WAIT_S:
                del self._waiting_since[worker]
                (self._retire_or_stall if worker in self._still_busy else self._recycle)(worker, "max_jobs")

    def check(self, ready: Iterable[WorkerProcess]) -> None:
        """Recycle one of *ready* that is too old or too large, unless another worker is leaving."""
        for worker in self._drain_deadlines:
            self._kill_if_late(worker)
        for worker, stall in list(self._stalled.items()):
            self._retire_or_stall(worker, stall.limit)
            if worker in self._stalled and stall.limit and stall.deadline and not remaining(stall.deadline):
                self._recycle(worker, stall.limit, is_due=True)
        for worker, oversize in self._oversized.items():
            self._check_growth(worker, oversize)
        self.recycle_due_workers()
        if self._any_worker_is_leaving():
            return
        max_rss_mb = self._settings.max_rss_mb
        for worker in ready:
            if worker.role.runs_alone:
                continue
            if max_rss_mb is not None and worker.rss_growth_mb > max_rss_mb and worker not in self._oversized:
                self._log(worker, "max_rss")
                self._oversized[worker] = _Oversize(
                    time.monotonic() + self._settings.drain_timeout_s, worker.rss_growth_mb
                )
                worker.send(Retire("max_rss"))
                return
            if time.monotonic() - worker.started_at > self._max_age_s[worker]:
                self._recycle(worker, "max_age")
                return

    def _check_growth(self, worker: WorkerProcess, oversize: _Oversize) -> None:
        left_s = remaining(oversize.deadline)
        if left_s > self._settings.drain_timeout_s / 2:
            oversize.grown_mb = max(oversize.grown_mb, worker.rss_growth_mb)
        elif not left_s:
            grows = worker.rss_growth_mb - oversize.grown_mb > _GROWTH_SHARE * (self._settings.max_rss_mb or 0)
            is_silent = worker.blocked_since is not None  # so it does not report its size
            if grows or is_silent or worker in self._stalled or not self.has_memory():
                self._recycle(worker, "max_rss", is_due=True)

    def _any_worker_is_leaving(self) -> bool:
        has_just_retired = any(time.monotonic() - at < _MAX_TURN_WAIT_S for at in self._retired_at.values())
        in_time = [worker for worker, oversize in self._oversized.items() if remaining(oversize.deadline)]
        return has_just_retired or any(not worker.has_protected_run for worker in (*self._drain_deadlines, *in_time))

    def _recycle(self, worker: WorkerProcess, reason: str, *, is_due: bool = False) -> None:
        if worker.state is ProcessState.READY:
            self._log(worker, reason)
            self._drain_deadlines[worker] = time.monotonic() + (0.0 if is_due else self._settings.drain_timeout_s)
            worker.drain(self._drain_deadlines[worker], "recycle")

    def _log(self, worker: WorkerProcess, reason: str) -> None:
        if worker in self._logged_limits:
            return
        self._logged_limits[worker] = reason
        log.info(
            "worker.recycling",
            slot=worker.number,
            pid=worker.pid,
            reason=reason,
            jobs=worker.board.read_header().ended,
            grown_mb=round(worker.rss_growth_mb, 1),
            age_s=round(time.monotonic() - worker.started_at, 1),
        )

    def _kill_if_late(self, worker: WorkerProcess) -> None:
        """Kill a worker that is past its drain deadline. It cannot read messages while a handler holds the GIL.

        Otherwise it would keep its jobs for ever, and no other worker could be replaced.
        """
        if worker.has_protected_run:
            self._drain_deadlines[worker] = time.monotonic() + self._settings.drain_timeout_s
        if worker.state is ProcessState.KILLED or remaining(self._drain_deadlines[worker] + KILL_AFTER_DRAIN_S) > 0:
            return
        job_fields = worker.snapshot().running_jobs_fields()
        metrics().errors.labels("recycle").inc()
        log.error(
            "worker.killed",
            slot=worker.number,
            pid=worker.pid,
            **job_fields,
            reason=f"it was due to be recycled, and was still running {self._settings.drain_timeout_s:g} s later",
            did="killed it; its jobs are requeued without using an attempt",
            remedy="give these kinds a timeout, or run code that never returns to Python in a subprocess",
        )
        worker.kill("recycle")
