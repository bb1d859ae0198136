"""Recovers a worker's session after a lost reply or a lost lease.

    the reply to a claim was lost --> move the known jobs to a new session; a sweep releases the others
    a supervisor closed the session --> stop all runs, and open a new session

Always true: an at-most-once task keeps running in both cases, and its job is reclaimed.

Elsewhere: when this happens (claim_loop.py); the session itself (session.py).
"""

from collections.abc import Callable

from supervisor.core.runtime.log import get_logger
from supervisor.service.worker.results.result_writer import ResultWriter
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.session import Session
from supervisor.service.worker.state.worker_jobs import WorkerJobs

log = get_logger("worker")


class SessionRecovery:
    """The recovery of one worker's session. *forget* stops or drops runs whose leases are lost."""

    def __init__(
        self, session: Session, results: ResultWriter, jobs: WorkerJobs, forget: Callable[[list[Run]], None]
    ) -> None:
        self._session = session
        self._results = results
        self._jobs = jobs
        self._forget = forget
        self.must_move_jobs = False
        """Whether the session may hold jobs that the worker does not know. It must not claim until it has moved."""
        self.must_check_session = False
        """Whether a round trip must show if the session is still open, even without anything to claim or store."""

    def leased_runs(self) -> list[Run]:
        """All runs whose jobs the session should hold."""
        return [*self._jobs.all(), *self._results.all()]

    def at_most_once_runs(self) -> list[Run]:
        """The at-most-once runs, which keep their jobs even after the lease has expired."""
        return [run for run in self.leased_runs() if run.at_most_once and not run.lost]

    async def move_to_new_session(self) -> None:
        """Move the known jobs to a new session, and stop the runs whose leases are lost."""
        held = self.leased_runs()
        self.must_move_jobs = True  # until the move is complete
        moved = await self._session.move([run.key for run in held])
        if expired := [run.key for run in self.at_most_once_runs() if run.key not in moved]:
            for job_id, token in await self._session.reclaim(expired):
                log.warning("lease.reclaimed", job_id=job_id, reason="its lease expired, but its task kept running")
                moved.add((job_id, token))
        self.must_move_jobs = False
        still_held = set(self.leased_runs())  # an extra worker may have confirmed a hand-over meanwhile
        lost_runs = [run for run in held if run.key not in moved and run in still_held]
        log.info("session.moved", held=len(held), gone=len(lost_runs))
        self._drop(lost_runs)

    def handle_closed_session(self) -> bool:
        """Handle a session that a supervisor has closed because the worker seemed dead. All its leases are lost.

        Stop all runs, and return True: the caller opens a new session. If the worker holds at-most-once tasks, it has
        to `move_to_new_session` instead, which reclaims their jobs and stops the other runs.
        """
        self.must_move_jobs = bool(self.at_most_once_runs())
        if self.must_move_jobs:
            return False
        held = self.leased_runs()
        self._session.lost()
        log.error(
            "session.closed",
            held=len(held),
            did="stopped the running jobs, dropped their results, and opened a new session",
            remedy="the leases were not renewed in time: if this repeats, raise SUPERVISOR_LEASE_S",
        )
        self._drop(held)
        return True

    def _drop(self, lost_runs: list[Run]) -> None:
        """Stop and forget the runs in *lost_runs*, whose leases are lost.

        Runs that finish their job in their own transaction are skipped, because that transaction detects the lost
        lease.
        """
        lost_runs = [run for run in lost_runs if not run.finishing and not run.finished]
        if not lost_runs:
            return
        with_pending_result = self._results.drop(lost_runs)
        self._forget([run for run in lost_runs if id(run) not in with_pending_result])
