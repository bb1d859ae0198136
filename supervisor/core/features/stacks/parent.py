"""Stacks in the parent: it answers requests for the stack of a job, and reads a job's stack before killing its worker.

    a notification ----------------------------.
    without notifications: poll the database --+--> the job's worker --> a row of `stack`

Always true: a lost request does no harm, because `job_stack` repeats it. A kill is delayed by 0.8 seconds at most.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.features.stacks import queries as stacks_sql
from supervisor.core.features.stacks.model import format_stacks_for_error, to_data
from supervisor.core.features.stacks.worker_socket import StackReader
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.settings import Settings
from supervisor.service.parent.health import HealthState
from supervisor.service.parent.periodic import Periodic
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.scoreboard import ScoreboardEntry

_STALLED_AFTER_S: Final = 1.0
_STALLED_BEFORE_KILL_S: Final = 0.2
_LONGEST_KILL_DELAY_S: Final = 0.8
_PAUSE_S: Final = 0.05
_MAX_REQUESTS: Final = 100
_GIL_HELD_NOTE: Final = (
    "C code is holding the worker's GIL, so only the stacks of threads can be read, not those of waiting asyncio tasks."
)
_NO_ANSWER_NOTE: Final = (
    "Its worker does not answer. Possible causes: the process is stopped or gets no CPU time; the patch `stacks` is "
    "off; or C code is holding the GIL, and either the application handles signal 59 or the system is not Linux."
)


class StackRequests:
    """Reads the stacks of the jobs that this parent's workers run.

    Args:
        workers: Returns the workers whose processes exist.
        health: Says whether notifications arrive. Call `poll_now` when that changes.
    """

    def __init__(
        self,
        link: AnyLink,
        settings: Settings,
        *,
        periodic: Periodic,
        workers: Callable[[], Iterable[WorkerProcess]],
        health: HealthState,
    ) -> None:
        self._link = link
        self._settings = settings
        self._periodic = periodic
        self._workers = workers
        self._health = health
        self._requested_ids: set[int] = set()
        self._wake = asyncio.Event()
        self._readers: dict[WorkerProcess, StackReader] = {}

    def worker_started(self, worker: WorkerProcess) -> None:
        """Start using the stack socket of a new *worker*."""
        spawned = worker.spawned
        reader = self._readers[worker] = StackReader(spawned.stack_socket, spawned.board, spawned.signal_thread)
        worker.record_last_stacks = partial(_record_last_stacks, reader, worker)

    def worker_gone(self, worker: WorkerProcess) -> None:
        """Stop waiting for answers from *worker*."""
        self._readers.pop(worker).close()

    def handle_notification(self, job_id: int) -> None:
        """Handle a notification that requests a job's stack. The job may be running under another supervisor."""
        if len(self._requested_ids) < _MAX_REQUESTS:
            self._requested_ids.add(job_id)
            self._wake.set()

    def poll_now(self) -> None:
        """Wake the task so that it starts polling, because notifications may be lost from now on."""
        self._wake.set()

    async def run(self) -> None:
        """Answer until cancelled."""
        while True:
            if self._health.listening:
                await self._wake.wait()
            else:
                await wait_at_most(self._wake, self._settings.poll_without_listen_s)
            self._wake.clear()
            await self._periodic.run(self._answer_all, "stacks")
            await asyncio.sleep(_PAUSE_S)  # rate limit, because any client can send notifications

    async def _answer_all(self) -> None:
        requested_ids, self._requested_ids = self._requested_ids, set()
        schema = self._settings.schema_
        if not self._health.listening and any(worker.busy for worker in self._workers()):
            requested_ids.update(
                await self._link.call(lambda conn: stacks_sql.open_requests(conn, schema, most=_MAX_REQUESTS))
            )
        if not requested_ids:
            return
        runs = [
            (worker, entry)
            for worker in self._workers()
            for entry in worker.board.started()
            if entry.job_id in requested_ids
        ]
        answers = await asyncio.gather(*(self._answer(*run) for run in runs))
        for (_, entry), answer in zip(runs, answers, strict=True):
            if answer is not None:
                run = (entry.job_id, entry.token)
                await self._link.call(partial(stacks_sql.store, schema=schema, run=run, answer=answer))

    async def _answer(self, worker: WorkerProcess, entry: ScoreboardEntry) -> str | None:
        """The answer as JSON; None if the run has ended meanwhile."""
        if not worker.alive:
            return None
        sample = await self._readers[worker].read(entry, stalled_after_s=_STALLED_AFTER_S)
        if not worker.is_still_running(entry):
            return None
        note: str | None = None
        if sample is None:
            note = _NO_ANSWER_NOTE
        elif sample.gil_is_held:
            note = _GIL_HELD_NOTE
        if sample is not None and sample.blocking_job_id is not None:
            note = f"{note} The event loop is in job {sample.blocking_job_id}."
        elif note is None and worker.blocked_since is not None:
            note = f"The event loop of its worker has been blocked for {time.monotonic() - worker.blocked_since:.0f} s."
        return json.dumps({"pid": worker.pid, "stacks": to_data(sample.stacks if sample else ()), "note": note})


async def _record_last_stacks(reader: StackReader, worker: WorkerProcess, entries: Iterable[ScoreboardEntry]) -> None:
    """Put the stacks of these runs into `worker.last_stacks`, so that the errors of their jobs can show them."""

    async def record(entry: ScoreboardEntry) -> None:
        if (sample := await reader.read(entry, stalled_after_s=_STALLED_BEFORE_KILL_S)) is not None:
            worker.last_stacks[entry.job_id, entry.token] = format_stacks_for_error(sample.stacks)
            if sample.holds_gil:
                worker.gil_holders.add((entry.job_id, entry.token))

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_LONGEST_KILL_DELAY_S):
            await asyncio.gather(*map(record, entries))
