"""Kills workers whose jobs ignore their timeout, and warns about handlers that block the loop or occupy all slots.

`timeout` asks a handler to stop. `kill_after` seconds later its process is killed, even if the handler is in C code.
First the job's stack trace is requested and its scoreboard entry is marked, so that recovery charges only this job. The
kill is deferred while the worker has other protected runs (service/worker/state/run.py).

If the worker is *frozen*, so that even its event loop does not run, any of its jobs may have kept the others from
finishing in time. With several calls, none is then charged, and all jobs become suspects. The exception is a job that
has timed out and is known to be the cause, from the worker (worker/isolation/freezes.py) or from its stack trace.

Elsewhere: releasing the unstarted jobs of a blocked worker (unstarted_jobs.py).
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final

from supervisor.core.metrics import metrics
from supervisor.core.runtime.clock import to_ns
from supervisor.core.runtime.log import get_logger
from supervisor.service.parent.workers.processes.concurrency import WorkerSlots
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.parent.workers.recovery.deaths import routine_log_level
from supervisor.service.wire.scoreboard import ScoreboardEntry, ScoreboardSummary
from supervisor.service.wire.worker_config import Role

CHECK_EVERY_S: Final = 0.1
_IDLE_INTERVAL_S: Final = 0.25  # while no worker holds a job
BLOCKED_AFTER_S: Final = 1.5
STARVED_AFTER_S: Final = 5.0
_LIMIT_PROCESSES: Final = "Set max_processes on an isolated handler, because each process loads its own models and data"
_BLOCKED_BY_HANDLER: Final = {
    "reason": "the worker's event loop is blocked: a handler is running without awaiting, or the process is stopped",
    "remedy": "make the handler synchronous (def), so that it runs in a thread, or await regularly",
}
_BLOCKED_BY_THREAD: Final = {
    "reason": "the worker does not respond: a handler holds the GIL in a long call, or the process gets no CPU",
    "remedy": 'declare that handler with isolated="reuse", so that it delays no other job. ' + _LIMIT_PROCESSES,
}
_BLOCKED_BY_EITHER: Final = {
    "reason": "the worker's event loop is blocked: an async handler is running without awaiting, a synchronous one "
    "holds the GIL in a long call, or the process is stopped",
    "remedy": 'find the handler with `supervisor jobs stack ID`, and declare it with isolated="reuse". If it is async, '
    "you can also move the blocking call to a thread. " + _LIMIT_PROCESSES,
}
_BLOCKED_WITHOUT_JOB: Final = {
    "reason": "the worker does not respond, although it runs no job: it is stopped, gets no CPU, or runs a slow hook",
    "remedy": "if this persists, check the machine's load, and the stop hooks and tasks that handlers have left behind",
}
_BLOCKED_BY_TASK: Final = {
    "reason": "the worker does not respond: a Celery task holds the GIL in a long call, or the process gets no CPU",
    "remedy": "nothing, if the task finishes. If it can hang, give it a time_limit",
}
_STARVED_REMEDY: Final = (
    "give long-running kinds their own queue and workers, give them a timeout, or raise SUPERVISOR_CONCURRENCY"
)
_STARVED_CELERY_REMEDY: Final = (
    "give long-running tasks their own queue and supervisor, or raise SUPERVISOR_PROCESSES or SUPERVISOR_CELERY_THREADS"
)

log = get_logger("deadlines")


def _runs_only_celery(worker: WorkerProcess, kinds: Iterable[object]) -> bool:
    return bool(worker.celery_tasks) and worker.celery_tasks.issuperset(kinds)


def _overdue_runs(worker: WorkerProcess, glance: ScoreboardSummary) -> list[ScoreboardEntry]:
    """The runs for which *worker* is to be killed now."""
    if worker.state is ProcessState.KILLED:
        return []
    overdue = worker.board.overdue(to_ns(time.monotonic()), glance.started)
    worker.is_frozen = False
    if not overdue:
        return []
    # A protected run cannot be repeated to find the cause.
    calls = set(map(worker.board.call_number, worker.board.started()))
    if len(calls) > 1 and not any(entry.protected for entry in overdue):
        has_run_since = worker.board.read_header().tick_ns >= min(entry.deadline_ns for entry in overdue)
        if not has_run_since and worker.blocked_since is None:
            return []  # its next tick decides
        worker.is_frozen = not has_run_since
    return overdue if worker.may_kill_for(overdue, "deadline") else []


def _known_blockers(worker: WorkerProcess) -> list[ScoreboardEntry]:
    return [
        entry
        for entry in worker.board.started()
        if entry.froze_worker or (entry.job_id, entry.token) in worker.gil_holders
    ]


def _why_blocked(worker: WorkerProcess, kinds: Collection[object]) -> dict[str, str]:
    if _runs_only_celery(worker, kinds):
        return _BLOCKED_BY_TASK
    if not kinds:
        return _BLOCKED_WITHOUT_JOB
    if worker.async_kinds.issuperset(kinds):
        return _BLOCKED_BY_HANDLER
    return _BLOCKED_BY_THREAD if worker.async_kinds.isdisjoint(kinds) else _BLOCKED_BY_EITHER


class TimeoutWatchdog:
    """Monitors the running jobs of all workers.

    Args:
        workers: Returns the workers whose processes exist.
        slots: Knows how many slots each worker has.
        on_blocked: Called with each worker whose event loop is blocked.
    """

    def __init__(
        self,
        workers: Callable[[], Iterable[WorkerProcess]],
        slots: WorkerSlots,
        on_blocked: Callable[[WorkerProcess], None],
    ) -> None:
        self._workers = workers
        self._slots = slots
        self._on_blocked = on_blocked

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            any_jobs = False
            kills = []
            for worker in list(self._workers()):
                glance = worker.board.read_summary()
                any_jobs = any_jobs or glance.holds_jobs
                if overdue := _overdue_runs(worker, glance):
                    kills.append(self._kill(worker, overdue))
                self._check_blocked(worker)
                if worker.role is Role.REGULAR:
                    self._check_starved(worker, glance)
            if kills:
                await asyncio.gather(*kills)
            await asyncio.sleep(CHECK_EVERY_S if any_jobs else _IDLE_INTERVAL_S)

    async def _kill(self, worker: WorkerProcess, overdue: list[ScoreboardEntry]) -> None:
        await worker.record_last_stacks(overdue)
        # They may have ended meanwhile.
        overdue = _overdue_runs(worker, worker.board.read_summary()) if worker.alive else []
        if not overdue:
            return
        if worker.is_frozen and (culprits := _known_blockers(worker)):
            worker.blame_for_freeze(culprits)
            overdue = culprits
        if worker.is_frozen:
            log.error(
                "worker.killed",
                slot=worker.number,
                pid=worker.pid,
                **worker.snapshot().running_jobs_fields(),
                reason=f"it was frozen when job {overdue[0].job_id} timed out, and any of its jobs may be the cause",
                did="killed it; each of these jobs runs alone next, without using an attempt",
            )
        for entry in () if worker.is_frozen else overdue:
            worker.board.mark_killed(entry.index)
            log.error(
                "job.killed",
                job_id=entry.job_id,
                kind=entry.kind,
                slot=worker.number,
                pid=worker.pid,
                ran_s=round(time.monotonic() - entry.started_ns / 1e9, 1),
                reason="the job was still running after its timeout and kill_after had passed",
                did="killed its worker; this counts as a failed attempt for this job only",
            )
        worker.kill("deadline")

    def _check_blocked(self, worker: WorkerProcess) -> None:
        header = worker.board.read_header()
        if not header.tick_ns:
            return
        silent_s = time.monotonic() - header.tick_ns / 1e9
        if silent_s < BLOCKED_AFTER_S:
            if worker.blocked_since is not None:
                log.log(
                    routine_log_level(worker),
                    "worker.unblocked",
                    slot=worker.number,
                    after_s=round(time.monotonic() - worker.blocked_since, 1),
                )
                worker.blocked_since = None
            return
        if worker.blocked_since is None:
            worker.blocked_since = time.monotonic() - silent_s
            self._on_blocked(worker)
            job_fields = worker.snapshot().running_jobs_fields()
            if worker.role is Role.ISOLATED and job_fields["kinds"]:
                return  # it delays no other job
            metrics().errors.labels("loop_blocked").inc()
            log.warning(
                "worker.blocked",
                slot=worker.number,
                pid=worker.pid,
                for_s=round(silent_s, 1),
                **job_fields,
                **_why_blocked(worker, job_fields["kinds"]),
            )

    def _check_starved(self, worker: WorkerProcess, glance: ScoreboardSummary) -> None:
        """Warn if no slot has become free for long, and jobs have waited since the last one was filled."""
        claimed, started, last_start_ns = glance.claimed, len(glance.started), glance.last_start_ns
        now = to_ns(time.monotonic())
        if worker.starved_since_ns and (started < self._slots.count or last_start_ns != worker.starved_since_ns):
            log.info("worker.fed", slot=worker.number, after_s=round((now - worker.starved_since_ns) / 1e9, 1))
            worker.starved_since_ns = 0
        if started < self._slots.count:
            return
        worker.last_slot_wait_ns = (
            now if claimed else max(worker.last_slot_wait_ns, worker.board.last_no_slot_release_ns)
        )
        if (
            worker.starved_since_ns
            or worker.last_slot_wait_ns < last_start_ns
            or now - last_start_ns < STARVED_AFTER_S * 1e9
        ):
            return
        worker.starved_since_ns = last_start_ns
        job_fields = worker.snapshot().running_jobs_fields()
        metrics().errors.labels("starved").inc()
        log.warning(
            "worker.starved",
            slot=worker.number,
            pid=worker.pid,
            for_s=round((now - last_start_ns) / 1e9, 1),
            **job_fields,
            reason=f"all {self._slots.count} slots are taken by long-running jobs, while other jobs are waiting for a "
            "slot",
            remedy=_STARVED_CELERY_REMEDY if _runs_only_celery(worker, job_fields["kinds"]) else _STARVED_REMEDY,
        )
