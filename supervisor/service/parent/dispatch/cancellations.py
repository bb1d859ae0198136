"""Stops running jobs that an operator has cancelled. A forced cancellation kills the worker if the job does not stop.

    notification -------------------------.
    LISTEN is active again, or polling:   +--> tell the worker --force, and the handler still runs at kill_at--> kill it
    ask the database ---------------------'

Always true: before a worker is killed, the cancelled job is marked on its scoreboard. Recovery then cancels that job,
and requeues the worker's other jobs without a charge. No worker is killed if the job or its handler has finished in the
meantime. A job that has missed its deadline is stopped in the same way, except that its worker is not killed while
another job of the same batch may continue, because the handler call was not asked to stop.

Elsewhere: the command itself (functions/080_job_commands.sql); how a handler is stopped (service/worker/state/run.py);
the recovery (service/parent/workers/recovery/crash_policy.py).
"""

import asyncio
import time
from collections.abc import Callable, Container, Iterable
from typing import Final, NamedTuple

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.service.parent.common import Common
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.messages import CancelJob
from supervisor.service.wire.scoreboard import Phase, ScoreboardEntry

_CHECK_EVERY_S: Final = 0.1
_MAX_RUNS_PER_QUERY: Final = 1000
_BATCH_ENDING_S: Final = 5.0
"""After a batch's call has returned, its jobs end one by one. An overdue one has this long after the others."""

log = get_logger("parent")


class _CancelledRun(NamedTuple):
    """A run whose worker is to be killed, because of a forced cancellation or because the run is *overdue*."""

    job_id: int
    token: int
    overdue: bool


class Cancellations:
    """The cancelled runs of this parent's workers.

    *workers* returns the workers whose processes exist. Call `poll_now` when `health.listening` changes.
    """

    def __init__(self, common: Common, workers: Callable[[], Iterable[WorkerProcess]]) -> None:
        self._common = common
        self._workers = workers
        self._pending_kills: dict[_CancelledRun, tuple[WorkerProcess, float]] = {}  # the worker, and when to kill it
        self._spared_at: dict[_CancelledRun, float] = {}
        self._kill_scheduled = asyncio.Event()
        self._query_requested = asyncio.Event()

    def handle_notification(
        self, job_id: int, session: int, token: int, kill_s: float | None = None, overdue: bool = False
    ) -> None:
        """Handle the notification that a run was cancelled. Kill its worker after *kill_s* seconds, unless None."""
        for worker in self._workers():
            if session in worker.sessions():
                self._cancel_run(worker, _CancelledRun(job_id, token, overdue), kill_s)

    def poll_now(self) -> None:
        """Query the database soon, because notifications may have been lost or may stop arriving."""
        self._query_requested.set()

    async def run(self) -> None:
        """Kill workers as their grace periods expire, until cancelled."""
        while True:
            await self._kill_scheduled.wait()
            self._kill_scheduled.clear()
            while self._pending_kills:
                due = self._due_kills()
                runs = {target[:2] for target in due}
                stack_requests = (
                    worker.record_last_stacks(_started_entries(worker, runs)) for worker in set(due.values())
                )
                await asyncio.gather(*stack_requests)
                for target, worker in due.items():
                    self._kill(worker, target)
                await asyncio.sleep(_CHECK_EVERY_S)

    def _due_kills(self) -> dict[_CancelledRun, WorkerProcess]:
        late = {
            target: worker for target, (worker, kill_at) in self._pending_kills.items() if time.monotonic() >= kill_at
        }
        runs = {target[:2] for target in late}
        spared = {run for worker in set(late.values()) for run in _runs_batched_with_others(worker, runs)}
        now = time.monotonic()
        spared_now = {target: now for target in late if target.overdue and target[:2] in spared}
        self._spared_at = {target: at for target, at in self._spared_at.items() if at > now - _BATCH_ENDING_S}
        self._spared_at |= spared_now
        due = {target: worker for target, worker in late.items() if target not in spared_now}
        due = {target: worker for target, worker in due.items() if _may_kill(worker, target)}
        doomed = {worker for target, worker in due.items() if target not in self._spared_at}
        return {target: worker for target, worker in due.items() if worker in doomed}

    async def poll(self) -> None:
        """Ask the database for cancellations after each reconnect, and regularly while no notifications arrive."""
        while True:
            if self._common.health.listening:
                await self._query_requested.wait()
            else:
                await wait_at_most(self._query_requested, self._common.settings.poll_without_listen_s)
            self._query_requested.clear()
            await self._common.periodic.run(self._query_cancellations, "cancels")

    async def _query_cancellations(self) -> None:
        runs = {
            (entry.job_id, entry.token): worker
            for worker in self._workers()
            for entry in worker.snapshot().entries
            # A torn entry was read while the worker was writing it.
            if entry.phase in (Phase.CLAIMED, Phase.STARTED) and not entry.torn
        }
        schema, run_keys = self._common.schema, list(runs)
        for start in range(0, len(run_keys), _MAX_RUNS_PER_QUERY):
            part = run_keys[start : start + _MAX_RUNS_PER_QUERY]
            cancellations = await self._common.links.call(
                lambda conn, part=part: parent_sql.find_cancelled_runs(conn, schema, part)  # type: ignore[misc]
            )
            for job_id, token, kill_s, overdue in cancellations:
                self._cancel_run(runs[job_id, token], _CancelledRun(job_id, token, overdue), kill_s)

    def _cancel_run(self, worker: WorkerProcess, target: _CancelledRun, kill_s: float | None) -> None:
        worker.send(CancelJob(target.job_id, target.token))
        if kill_s is not None:
            kill_at = time.monotonic() + max(0.0, kill_s)
            scheduled = self._pending_kills.get(target)
            self._pending_kills[target] = (worker, kill_at if scheduled is None else min(kill_at, scheduled[1]))
            self._kill_scheduled.set()

    def _kill(self, worker: WorkerProcess, target: _CancelledRun) -> None:
        entry = _unfinished_entry(worker, target.job_id, target.token) if worker.alive else None
        if entry is None or worker.state is ProcessState.KILLED:
            del self._pending_kills[target]
            return
        if entry.phase is not Phase.STARTED:
            return  # the worker is releasing the job
        del self._pending_kills[target]
        worker.board.mark_killed(entry.index, cancelled=True)
        log.warning(
            "job.killed",
            job_id=target.job_id,
            kind=entry.kind,
            slot=worker.number,
            pid=worker.pid,
            ran_s=round(time.monotonic() - entry.started_ns / 1e9, 1),
            reason="the job was force-cancelled and did not stop in time",
            did="killed its worker; the job is cancelled, and the worker's other jobs are requeued without using an "
            "attempt",
        )
        worker.kill("cancel")


def _may_kill(worker: WorkerProcess, target: _CancelledRun) -> bool:
    """Return False while the worker also has other protected runs (service/worker/state/run.py)."""
    entries = _started_entries(worker, [target[:2]])
    return not entries or worker.may_kill_for(entries, "cancel")


def _started_entries(worker: WorkerProcess, runs: Container[tuple[int, int]]) -> list[ScoreboardEntry]:
    """Return the scoreboard entries of those *runs* that are in progress in *worker*."""
    return [entry for entry in worker.board.started() if (entry.job_id, entry.token) in runs] if worker.alive else []


def _runs_batched_with_others(worker: WorkerProcess, runs: Container[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the runs in *worker* that share a handler call (a batch) with a run that is not in *runs*."""
    started = worker.board.started() if worker.alive else []
    calls = {(entry.job_id, entry.token): worker.board.call_number(entry) for entry in started}
    continuing_calls = {mark for run, mark in calls.items() if run not in runs}
    return [run for run, mark in calls.items() if mark in continuing_calls]


def _unfinished_entry(worker: WorkerProcess, job_id: int, token: int) -> ScoreboardEntry | None:
    """Return the run's entry on the worker's scoreboard, or None if its handler has returned."""
    for entry in worker.snapshot().entries:
        if (entry.job_id, entry.token) == (job_id, token):
            return None if entry.phase is Phase.RETURNED and not entry.torn else entry
    return None
