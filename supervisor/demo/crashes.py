"""Stage 4: kill a worker that holds a batch of jobs, and abandon a session.

    killed      the parent sees the worker die --> unstarted jobs are queued again at once; the running one is charged
    abandoned   its lease is not renewed and expires --> the reaper queues its jobs again; each is charged

Elsewhere: the other stages (stages.py).
"""

import asyncio
import secrets
import time
from collections.abc import Sequence
from typing import Final

from supervisor.client.enqueueing import enqueue_many
from supervisor.db.queries import sessions as sessions_sql
from supervisor.db.queries import worker as worker_sql
from supervisor.db.queries.demo import SCHEMA, Held
from supervisor.demo.setup import BATCH, LEASE_S, Setup, new_jobs
from supervisor.model.claims import Lane, Mark

_CHANCES: Final = 4
_MOST_CHANCES: Final = 12


class Deaths:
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
        held, ids = self._hold_a_batch()
        slow = ids[0]
        number = int(held.name.rpartition("/")[2])
        began = time.monotonic()
        pid = self._service.kill_worker(number)
        self._report.acted_late |= not self._db.living([slow])
        self._screen.note(f"killed worker {number} (pid {pid}) with {len(held.unstarted)} jobs unstarted")
        self._setup.until(
            lambda: not self._db.held_by(held.session, held.unstarted), "the dead worker's jobs are queued again"
        )
        back_s = time.monotonic() - began
        replaced_s = self._setup.until(lambda: self._service.ready_after_s(number, began), "a new worker is ready")
        self._setup.ended(ids, "the dead worker's jobs are done")
        report = self._report
        ended = {job.id: job for job in self._db.outcomes(ids)}
        report.at_least(4, "killed_held", "unstarted jobs that the killed worker held", 1, len(held.unstarted))
        report.took(4, "killed_back_s", "time until these jobs were queued again", back_s)
        report.took(4, "killed_replaced_s", "time until a new worker was ready", replaced_s)
        unspent = sum((ended[i].status, ended[i].attempts, ended[i].crashes) == ("done", 1, 0) for i in held.unstarted)
        report.equal(
            4, "killed_unspent", "unstarted jobs done at attempt 1, without a crash", len(held.unstarted), unspent
        )
        charged = (ended[slow].status, ended[slow].attempts, ended[slow].crashes)
        report.equal(4, "killed_culprit", "the running job: status, attempts, crashes", "done, 1, 1", _joined(charged))

    def _hold_a_batch(self) -> tuple[Held, list[int]]:
        """A worker that runs a slow job and has claimed nine more, and the ids of all ten jobs.

        A worker may claim fewer, if its last jobs ran longer or if another worker claims some of the ten. Then this
        waits until all ten are done, and tries again. After a few tries, one unstarted job is enough.
        """
        held, ids = self._hold_some()
        for chance in range(_MOST_CHANCES):
            if len(held.unstarted) >= (BATCH - 1 if chance < _CHANCES else 1):
                break
            self._setup.ended(ids, "a batch is done")
            held, ids = self._hold_some()
        return held, ids

    def _hold_some(self) -> tuple[Held, list[int]]:
        self._setup.warm_up()
        ids = self._setup.enqueue(["slow"] + ["email"] * (BATCH - 1))
        return self._setup.until(lambda: self._db.holder(ids[0]), "a worker runs the slow job"), ids

    def _abandon_a_session(self) -> None:
        began = time.monotonic()
        session, ids = asyncio.run(self._claim_and_die())
        claimed = time.monotonic()
        self._screen.note(f"simulated a lost worker with {len(ids)} jobs")
        self._setup.until(lambda: not self._db.held_by(session, ids), "the lost worker's jobs are queued again")
        back = time.monotonic()
        self._setup.ended(ids, "the lost worker's jobs are done")
        report = self._report
        report.equal(4, "abandoned_held", "jobs that the lost worker held", BATCH, len(ids))
        # The lease runs from a moment between `began` and `claimed`. So the jobs must stay for a whole lease after
        # `began`.
        report.took(
            4, "abandoned_kept_s", "time they stayed claimed (the lease is 400 ms)", back - began, least=LEASE_S
        )
        report.took(4, "abandoned_back_s", "time until they were queued again", back - claimed)
        ended = self._db.outcomes(ids)
        charged = sum((job.status, job.attempts, job.crashes) == ("done", 1, 1) for job in ended)
        report.equal(4, "abandoned_done", "its jobs done at attempt 1, each with one crash", BATCH, charged)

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


def _joined(values: Sequence[object]) -> str:
    return ", ".join(map(str, values))
