"""Decides what a full sweep reads above the lanes' marks, where it looks only for jobs that closed sessions hold.

A *pass* reads the lanes one batch per tick. Only a due job of a queue that is not paused can be claimed, so a regular
pass reads no other job, except up to where the previous pass could not rule out a claimed one. While no session
is closed, a pass can find nothing, so a backlog is then read only once a minute.

A job that was due when it was claimed lies in the future after the clock was set back. So a *complete* pass also reads
the scheduled jobs and the paused queues. It is made whenever what the previous pass found may no longer be true:

    at the start                    there is no previous pass
    the clock was set back          compared with this machine's monotonic clock
    the database was replaced       by a restart, a failover or a restore
    a session was reaped            by any supervisor
    once an hour                    for what nobody saw, such as a clock that was wrong only between two passes

Always true: a claimed job that a pass has seen is read by every later pass, for as long as it stays claimed. Nothing is
stored, so it does not matter which release has claimed a job or closed its session. Parked jobs are never read.

Elsewhere: when a pass begins, and the part of a lane below its mark (sweeper.py).
"""

import time
from collections.abc import Mapping
from typing import Final

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.queries.worker import Connection
from supervisor.core.db.schema.constants import PARKED_AT
from supervisor.core.model.claims import Lane, Mark, mark_at

_COMPLETE_EVERY_S: Final = 3600.0
_QUIET_EVERY_S: Final = 60.0
_LATE_COMMIT_S: Final = 10.0  # of a claim or of the end of a session
_CLOCK_TOLERANCE_S: Final = 1.0
_MAX_BATCH_JOBS: Final = 50_000
"""The maximum number of jobs that a tick reads, over all lanes."""


class SweepPasses:
    """The passes of one supervisor. A tick calls `read_batch`, sweeps those ranges, and then calls `finish_batch`."""

    def __init__(self, schema: str) -> None:
        self._schema = schema
        self._unread: dict[Lane, parent_sql.SweepRange] = {}
        self._unread_after_batch: dict[Lane, parent_sql.SweepRange] = {}
        self._batch_jobs = self._batch_jobs_after_batch = _MAX_BATCH_JOBS
        self._claimed_below: dict[Lane, Mark] = {}  # the pass has found no claimed job from here on
        self._next_complete = 0.0  # monotonic
        # As of the start of the pass:
        self._pauses: dict[str, float] = {}
        self._fingerprint = ""
        self._began_at = 0.0  # by the database's clock
        self._min_clock_offset_s = 0.0

    @property
    def is_under_way(self) -> bool:
        """Whether a pass has more to read."""
        return bool(self._unread)

    def start_over(self) -> None:
        """Abandon the current pass. The next one is complete."""
        self._unread, self._next_complete = {}, 0.0

    async def begin(self, conn: Connection, marks: Mapping[Lane, Mark]) -> None:
        """Begin a pass at the low-water *marks*, if one is needed."""
        pauses = await parent_sql.settled_pauses(conn, self._schema)
        asked_at = time.monotonic()
        database_now, fingerprint, closed_at = await parent_sql.sweep_state(conn, self._schema)
        was_set_back = database_now - asked_at < self._min_clock_offset_s - _CLOCK_TOLERANCE_S
        is_complete = was_set_back or fingerprint != self._fingerprint or asked_at >= self._next_complete
        if is_complete:
            self._next_complete = asked_at + _COMPLETE_EVERY_S
        elif closed_at < self._began_at - _LATE_COMMIT_S and database_now < self._began_at + _QUIET_EVERY_S:
            return
        due_below = Mark(mark_at(round(database_now * 1e6) + 1), 0)
        still_paused = {queue for queue, _ in pauses.items() & self._pauses.items()}
        for lane, start in marks.items():
            end = self._claimed_below.get(lane, due_below)
            if is_complete:
                end = Mark(PARKED_AT, 0)
            elif lane.queue not in still_paused:
                end = max(end, due_below)
            if start < end:
                self._unread[lane] = parent_sql.SweepRange(lane, start, end, None)
        # Any job below a mark may be claimed, and the mark falls below it if an earlier job is released.
        self._claimed_below = dict(marks)
        self._pauses, self._fingerprint, self._began_at = pauses, fingerprint, database_now
        self._min_clock_offset_s = database_now - time.monotonic()

    async def read_batch(self, conn: Connection) -> list[parent_sql.SweepRange]:
        """Read the next batch of each lane, and return the ranges that have claimed jobs."""
        jobs, self._batch_jobs = self._batch_jobs, self._batch_jobs // 4  # stays smaller if a statement times out
        self._batch_jobs_after_batch = min(_MAX_BATCH_JOBS, 2 * jobs + 1)
        self._unread_after_batch = {}
        limit = max(1, jobs // len(self._unread))
        ranges = []
        for batch in await parent_sql.lane_pieces(conn, self._schema, list(self._unread.values()), limit=limit):
            unread = self._unread[batch.lane]
            if batch.claimed_below is not None:
                self._claimed_below[batch.lane] = batch.claimed_below
                ranges.append(parent_sql.SweepRange(batch.lane, unread.lo, batch.claimed_below, None))
            if batch.resume_at is not None:
                self._unread_after_batch[batch.lane] = parent_sql.SweepRange(
                    batch.lane, batch.resume_at, unread.hi, None
                )
        return ranges

    def finish_batch(self, *, is_swept: bool) -> None:
        """Record that no statement has timed out. Unless all of the batch *is_swept*, it is read again."""
        self._batch_jobs = self._batch_jobs_after_batch
        if is_swept:
            self._unread = self._unread_after_batch
