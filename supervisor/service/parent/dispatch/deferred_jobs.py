"""Keeps many supervisors from all claiming the same new job. Those that are not first *defer* the job, and check later.

    a single due job --this supervisor is first--> waker
                     --otherwise--> deferred --a wait ends--> one query for all deferred jobs --claimed--> forgotten
                                                                                              --still there--> waker

A check covers every job that is deferred by then, so a supervisor sends 10 to 30 a second however many jobs arrive. A
job that is still there shows that the order does not work at present: peers are full, frozen or gone, or disagree. The
supervisor then claims the next hundred jobs at once.

Always true: a deferred job is forgotten only if the database says that it cannot be claimed. Any other one reaches the
waker within 95 ms, also if the check fails or gets no answer. A claim by id passes no deferred job that is more
urgent, and does not take one of the last slots from any.

Elsewhere: who is first, and how long the others wait (peer_order.py); who the peers are (peers.py).
"""

import asyncio
import math
import time
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Lane
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.dispatch.peer_order import Claimant, seconds_to_wait
from supervisor.service.parent.dispatch.waker import Waker

ANSWER_TIMEOUT_S: Final = 0.02
RACED_JOBS: Final = 100
_LAST_SLOTS: Final = 3  # most deferred jobs have been claimed long ago, so not each needs a slot

log = get_logger("waker")


class _Deferred(NamedTuple):
    lane: Lane
    due_at: float  # on the database's clock
    check_at: float  # on the monotonic clock


class DeferredJobs:
    """The jobs that the supervisor *own* leaves to its peers for now.

    Args:
        peers: Called once for each job.
        is_computing: Returns whether every worker that has room is busy computing.
        free_slots: Returns how many more jobs the workers could start.
    """

    def __init__(
        self,
        link: AnyLink,
        schema: str,
        *,
        own: Claimant,
        peers: Callable[[], Sequence[Claimant]],
        is_computing: Callable[[], bool],
        free_slots: Callable[[], int],
        waker: Waker,
    ) -> None:
        self._link = link
        self._schema = schema
        self._own = own
        self._peers = peers
        self._is_computing = is_computing
        self._free_slots = free_slots
        self._waker = waker
        self._jobs: dict[int, _Deferred] = {}
        self._check_at = math.inf
        self._check_moved = asyncio.Event()
        self._query: asyncio.Task[Collection[int]] | None = None
        self._jobs_to_race = 0
        self._log_throttle = LogThrottle()

    def handle_job(self, lane: Lane, kind: str, due_at: float, job_id: int) -> None:
        """Wake a worker for a due job that was enqueued alone, or defer the job."""
        peers = self._peers()
        is_computing = bool(peers) and self._is_computing()
        wait_s = seconds_to_wait(self._own, peers, lane.queue, kind, job_id, is_computing=is_computing)
        if wait_s is None:
            return
        if self._jobs_to_race:
            self._jobs_to_race -= 1
        elif wait_s:
            self._jobs[job_id] = job = _Deferred(lane, due_at, time.monotonic() + wait_s)
            if job.check_at < self._check_at:
                self._check_at = job.check_at
                self._check_moved.set()
            return
        # Without the id, the worker reads its lanes in order.
        self._waker.wake_for_job(lane.queue, [lane], due_at, None if self._must_keep_order(lane) else job_id)

    def _must_keep_order(self, lane: Lane) -> bool:
        """Whether a deferred job is more urgent than one of *lane*, or may need a slot that this one would take."""
        if any(job.lane.priority < lane.priority for job in self._jobs.values()):
            return True
        return bool(self._jobs) and self._free_slots() <= min(len(self._jobs), _LAST_SLOTS)

    async def run(self) -> None:
        """Check the deferred jobs whenever the wait for one of them ends, until cancelled."""
        try:
            while True:
                self._check_moved.clear()
                self._check_at = min((job.check_at for job in self._jobs.values()), default=math.inf)
                if not self._jobs:
                    await self._check_moved.wait()
                elif (wait_s := self._check_at - time.monotonic()) > 0:
                    await wait_at_most(self._check_moved, wait_s)
                else:
                    await self._check()
        finally:
            self._wake_for_all()
            if self._query is not None:
                self._query.cancel()
                await asyncio.wait([self._query])

    async def _check(self) -> None:
        ids = list(self._jobs)
        # A slow query is left to finish, because cancelling it would close its connection.
        if self._query is None or self._query.done():
            self._query = asyncio.create_task(self._unclaimed(ids))
            await asyncio.wait([self._query], timeout=ANSWER_TIMEOUT_S)
            if self._query.done():
                for job_id in set(ids).difference(self._query.result()):
                    self._jobs.pop(job_id, None)
                now = time.monotonic()
                if all(job.check_at > now for job in self._jobs.values()):
                    return
                self._jobs_to_race = RACED_JOBS
        self._wake_for_all()

    async def _unclaimed(self, ids: list[int]) -> Collection[int]:
        """Those of *ids* that can still be claimed. If the database does not say, that may be all of them."""
        try:
            return await self._link.call(lambda conn: parent_sql.unclaimed_jobs(conn, self._schema, ids))
        except (DatabaseUnavailable, DatabaseError) as error:
            metrics().errors.labels("peers").inc()
            log_method = log.warning if isinstance(error, DatabaseError) else log.debug  # others report an outage
            self._log_throttle.emit(
                log_method,
                "peers.check_failed",
                reason=str(error),
                did="claiming without waiting for other supervisors",
            )
            return ids

    def _wake_for_all(self) -> None:
        jobs, self._jobs = self._jobs, {}
        with self._waker.deferring_wakes():
            for job_id, job in jobs.items():
                self._waker.wake_for_job(job.lane.queue, [job.lane], job.due_at, job_id)
