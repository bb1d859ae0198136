"""Releases the jobs that a worker with a blocked event loop has claimed but not started, so that others can run them.

    blocked (timeout_watchdog.py) --> read what its sessions hold in the database
        --> withdraw unstarted jobs on its scoreboard --> wait a moment --> read the scoreboard again
        --> release the jobs that are still not started, and those that the worker does not know yet

Always true: a job is released only if its worker can no longer start it. The worker first records the start of a job,
and then checks whether the job was withdrawn (service/wire/scoreboard_layout.py).

The reply to a claim may be unread in the worker's socket. Its jobs are on no scoreboard, so they are read from the
database. The worker also releases them when it reads that reply later. The order does not matter: each release carries
the session and the token, so the second has no effect. Running jobs keep their leases.

Elsewhere: workers that are dead (crash_recovery.py).
"""

import asyncio
from typing import Final

from supervisor.core.db.connections.link import in_transaction
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Settlement
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import get_logger
from supervisor.service.parent.common import Common
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.scoreboard import VISIBLE_AFTER_S, Phase

_RETRY_S: Final = 0.5
_DEAD_STATES: Final = (ProcessState.KILLED, ProcessState.EXITED)
_RELEASED: Final = Outcome(JobEvent.RELEASED, reason="blocked")

log = get_logger("parent")


class UnstartedJobs:
    """Releases the unstarted jobs of blocked workers."""

    def __init__(self, common: Common) -> None:
        self._common = common
        self._blocked_workers: asyncio.Queue[WorkerProcess] = asyncio.Queue()

    def note_worker_blocked(self, worker: WorkerProcess) -> None:
        """Queue *worker*, whose event loop is blocked, for the release of its jobs."""
        self._blocked_workers.put_nowait(worker)

    async def run(self) -> None:
        """Release jobs of each blocked worker, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._release_with_retries(await self._blocked_workers.get()))

    async def _release_with_retries(self, worker: WorkerProcess) -> None:
        """Retry, even through a database outage, until the jobs are released or the worker is unblocked."""
        while worker.blocked_since is not None and worker.state not in _DEAD_STATES:
            if await self._common.periodic.run(lambda: self._release_jobs(worker), "giveback"):
                return
            await asyncio.sleep(_RETRY_S)

    async def _release_jobs(self, worker: WorkerProcess) -> None:
        common, sessions, board = self._common, worker.sessions(), worker.board
        schema = common.schema
        leased: list[tuple[int, int]] = []
        if board.read_header().db_wait_since_ns:  # a statement is pending: it may be a claim with an unread reply
            leased = await common.links.call(
                lambda conn: in_transaction(
                    conn, lambda conn: parent_sql.find_leased_runs(conn, schema, sessions, foreign=common.kinds.foreign)
                )
            )
        # This must come after the query: the jobs that the database has named were claimed before this moment.
        board.withdraw_claims()
        withdrawn = set()
        for entry in board.read().entries:
            if entry.phase is Phase.CLAIMED:
                board.withdraw(entry.index)
                withdrawn.add((entry.job_id, entry.token))
        await asyncio.sleep(2 * VISIBLE_AFTER_S)
        if worker.state in _DEAD_STATES:
            return  # crash recovery handles all its jobs
        phases = {(entry.job_id, entry.token): entry.phase for entry in board.read().entries}
        unstarted = [run for run in withdrawn if phases.get(run) is Phase.CLAIMED]
        unstarted += [run for run in leased if run not in phases and run not in withdrawn]
        if not unstarted:
            return
        released: list[int] = []
        for session in sessions:
            moved = await common.links.call(
                lambda conn, session=session: run_ends_sql.settle(  # type: ignore[misc]
                    conn,
                    schema,
                    session=session,
                    settlements=[Settlement(job_id, token, _RELEASED) for job_id, token in sorted(unstarted)],
                    keep=common.settings.keep_level,
                    unknown_limit_s=common.settings.unknown_kind_limit_s,
                )
            )
            released += [job.id for job in moved]
        self._report(worker, released, {(entry.job_id): entry.queue for entry in board.read().entries})

    def _report(self, worker: WorkerProcess, released: list[int], queues: dict[int, int]) -> None:
        if not released:
            return
        for job_id in released:
            metrics().released.labels(worker.queue_label(queues.get(job_id, 0)), "blocked").inc()
        log.info(
            "jobs.given_back",
            slot=worker.number,
            pid=worker.pid,
            jobs=len(released),
            job_ids=released[:20],
            reason="their worker's event loop is blocked, and they had not started",
        )
