"""Stage 4: kill a worker that holds a batch of jobs, and abandon a session.

    killed      the parent sees the worker die --> unstarted jobs are queued again at once; the running one is charged
    abandoned   its lease is not renewed and expires --> the reaper queues its jobs again; each is charged

Elsewhere: the other stages (stages.py).
"""

import asyncio
import secrets
import time
from typing import Final

from supervisor.core.client.enqueueing import enqueue_many
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.db.queries.demo import SCHEMA, SessionJobs
from supervisor.core.model.claims import Lane, Mark
from supervisor.tools.demo.setup import BATCH, LEASE_S, Setup, new_jobs

_FULL_BATCH_ATTEMPTS: Final = 4
_MAX_ATTEMPTS: Final = 12


class CrashStage:
    """Causes both deaths and adds their figures to the report."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._db = setup.db
        self._service = setup.service
        self._screen = setup.screen
        self._report = setup.report

    def run(self) -> None:
        """Run stage 4. The parent recovers the jobs of the killed worker, the reaper those of the abandoned session."""
        self._kill_a_worker()
        self._abandon_a_session()

    def _kill_a_worker(self) -> None:
        holder, ids = self._hold_a_batch()
        slow_id = ids[0]
        number = int(holder.name.rpartition("/")[2])
        started_at = time.monotonic()
        pid = self._service.kill_worker(number)
        self._report.acted_late |= not self._db.count_unfinished([slow_id])
        self._screen.note(f"killed worker {number} (pid {pid}) with {len(holder.unstarted)} jobs unstarted")
        self._setup.wait_until(
            lambda: not self._db.count_held_by(holder.session, holder.unstarted),
            "the dead worker's jobs are queued again",
        )
        requeued_s = time.monotonic() - started_at
        replaced_s = self._setup.wait_until(
            lambda: self._service.ready_after_s(number, started_at), "a new worker is ready"
        )
        self._setup.wait_until_finished(ids, "the dead worker's jobs are done")
        report = self._report
        outcomes = {job.id: job for job in self._db.outcomes(ids)}
        report.expect_at_least(4, "killed_held", "unstarted jobs that the killed worker held", 1, len(holder.unstarted))
        report.add_duration(4, "killed_back_s", "time until these jobs were queued again", requeued_s)
        report.add_duration(4, "killed_replaced_s", "time until a new worker was ready", replaced_s)
        uncharged_count = sum(
            (outcomes[job_id].status, outcomes[job_id].attempts, outcomes[job_id].crashes) == ("done", 1, 0)
            for job_id in holder.unstarted
        )
        report.expect_equal(
            4,
            "killed_unspent",
            "unstarted jobs done at attempt 1, without a crash",
            len(holder.unstarted),
            uncharged_count,
        )
        slow_outcome = f"{outcomes[slow_id].status}, {outcomes[slow_id].attempts}, {outcomes[slow_id].crashes}"
        report.expect_equal(
            4, "killed_culprit", "the running job: status, attempts, crashes", "done, 1, 1", slow_outcome
        )

    def _hold_a_batch(self) -> tuple[SessionJobs, list[int]]:
        """A worker that runs a slow job and has claimed nine more, and the ids of all ten jobs.

        A worker may claim fewer, if its last jobs ran longer or if another worker claims some of the ten. Then this
        waits until all ten are done, and tries again. After a few tries, one unstarted job is enough.
        """
        holder, ids = self._start_slow_batch()
        for attempt in range(_MAX_ATTEMPTS):
            if len(holder.unstarted) >= (BATCH - 1 if attempt < _FULL_BATCH_ATTEMPTS else 1):
                break
            self._setup.wait_until_finished(ids, "a batch is done")
            holder, ids = self._start_slow_batch()
        return holder, ids

    def _start_slow_batch(self) -> tuple[SessionJobs, list[int]]:
        self._setup.warm_up()
        ids = self._setup.enqueue(["slow"] + ["email"] * (BATCH - 1))
        return self._setup.wait_until(lambda: self._db.session_running(ids[0]), "a worker runs the slow job"), ids

    def _abandon_a_session(self) -> None:
        started_at = time.monotonic()
        session, ids = asyncio.run(self._claim_and_die())
        claimed_at = time.monotonic()
        self._screen.note(f"simulated a lost worker with {len(ids)} jobs")
        self._setup.wait_until(
            lambda: not self._db.count_held_by(session, ids), "the lost worker's jobs are queued again"
        )
        requeued_at = time.monotonic()
        self._setup.wait_until_finished(ids, "the lost worker's jobs are done")
        report = self._report
        report.expect_equal(4, "abandoned_held", "jobs that the lost worker held", BATCH, len(ids))
        # The lease runs from a moment between `started_at` and `claimed_at`. So the jobs must stay for a whole lease
        # after `started_at`.
        report.add_duration(
            4,
            "abandoned_kept_s",
            "time they stayed claimed (the lease is 400 ms)",
            requeued_at - started_at,
            min_s=LEASE_S,
        )
        report.add_duration(4, "abandoned_back_s", "time until they were queued again", requeued_at - claimed_at)
        outcomes = self._db.outcomes(ids)
        charged_count = sum((job.status, job.attempts, job.crashes) == ("done", 1, 1) for job in outcomes)
        report.expect_equal(
            4, "abandoned_done", "its jobs done at attempt 1, each with one crash", BATCH, charged_count
        )

    async def _claim_and_die(self) -> tuple[int, list[int]]:
        """Enqueue and claim a batch in one transaction, in a session whose lease is never renewed."""
        session = secrets.randbits(62) + 1
        conn = await self._db.another_connection()
        try:
            async with conn.transaction():
                await sessions_sql.open_session(
                    conn, SCHEMA, session=session, parent=1, name="abandoned", lease_s=LEASE_S
                )
                await enqueue_many(conn, new_jobs(["email"] * BATCH), schema=SCHEMA)
                answer = await worker_sql.work(
                    conn,
                    SCHEMA,
                    session=session,
                    keep=1,
                    lanes=[Lane("default", 0)],
                    marks=[Mark()],
                    limit=BATCH,
                )
        finally:
            await conn.close()
        return session, [job.id for job in answer.jobs]
