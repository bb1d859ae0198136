"""The worker's session: the database row that holds the lease on all of its jobs.

    none --open--> open --move (a reply was lost)-------> open, under a new id
                     |--a supervisor closed it (reaped)-> none: every lease is lost
                     '--close---------------------------> none: all results are stored

Always true: an id is a random 63-bit number and is never reused. It is written to the scoreboard before the database,
so the parent can close the session if this worker dies. If the reply to an open or a move is lost, the statement is
retried with the same id, so no stray session is left holding jobs. Both the startup code and the claim loop may call
`open`, but only one session is opened.

Elsewhere: renewing it while the parent lives (service/parent/workers/recovery/leases.py).
"""

import asyncio
import secrets
import time
from collections.abc import Sequence
from functools import partial

from supervisor.core.client import inheriting
from supervisor.core.db.connections.link import DatabaseError, Link
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.messages import FENCE_AT
from supervisor.service.wire.scoreboard import Scoreboard


class Session:
    """The worker's current session. The worker records each start of the *recorded_kinds* (start_recorder.py)."""

    def __init__(
        self,
        link: Link,
        schema: str,
        *,
        parent: int,
        name: str,
        lease_s: float,
        board: Scoreboard,
        recorded_kinds: frozenset[str] = frozenset(),
    ) -> None:
        self.recorded_kinds = recorded_kinds
        self._link = link
        self._schema = schema
        self._parent = parent
        self._name = name
        self._lease_s = lease_s
        self._board = board
        self._own_lease_until = 0.0
        self._next_id = 0  # the id of a session that the database has not confirmed yet
        self._open_lock = asyncio.Lock()
        self.id = 0
        """The session's id; 0 while there is none."""

    def stable_id(self) -> int:
        """The session's id; 0 while there is none, or while the leases move to another one."""
        return 0 if self._next_id else self.id

    def lease_until(self) -> float:
        """The monotonic time until which this worker certainly holds its leases."""
        renewed_until = self._board.lease_until_ns / 1e9
        # Called for each job, and max() is slow.
        return renewed_until if renewed_until > self._own_lease_until else self._own_lease_until

    def is_expiring(self) -> bool:
        """Whether so much of the lease has passed that its jobs must stop."""
        return self.lease_until() - time.monotonic() <= (1 - FENCE_AT) * self._lease_s

    def note_renewal(self, sent_at: float) -> None:
        """Note that this worker itself renewed the session, with a statement sent at *sent_at* (monotonic)."""
        self._own_lease_until = sent_at + self._lease_s

    async def open(self) -> None:
        """Open a new session, if there is none."""
        async with self._open_lock:
            if self.id:
                return
            new_id = self._next_id = self._next_id or secrets.randbits(63) or 1
            sent_at = time.monotonic()
            self._board.set_header(session=new_id, next_session=0)
            await self._create(new_id)
            self._use(new_id, sent_at)

    def _use(self, new_id: int, sent_at: float) -> None:
        self.id = inheriting.worker_session = new_id
        self._next_id = 0
        self.note_renewal(sent_at)

    async def _create(self, new_id: int) -> None:
        await self._link.call(
            partial(
                sessions_sql.open_session,
                schema=self._schema,
                session=new_id,
                parent=self._parent,
                name=self._name,
                lease_s=self._lease_s,
            )
        )
        if kinds := self.recorded_kinds:
            await self._link.call(
                lambda conn: sessions_sql.declare_recorded_kinds(conn, self._schema, session=new_id, kinds=kinds)
            )

    async def move(self, held: Sequence[tuple[int, int]]) -> set[tuple[int, int]]:
        """Open a new session, and move the leases of *held*, a list of (job id, token), to it.

        Jobs from a claim whose reply was lost stay with the old session, and a sweep releases them.

        Returns:
            The pairs that were moved. The others have lost their leases.
        """
        old_id = self.id
        new_id = self._next_id or secrets.randbits(63) or 1
        self._next_id = new_id
        sent_at = time.monotonic()
        self._board.set_header(next_session=new_id)
        if self.recorded_kinds:
            await self._create(new_id)
        moved = await self._link.call(
            lambda conn: sessions_sql.move_session(
                conn,
                self._schema,
                old=old_id,
                new=new_id,
                parent=self._parent,
                name=self._name,
                lease_s=self._lease_s,
                held=held,
            )
        )
        self._board.set_header(session=new_id, next_session=0)
        self._use(new_id, sent_at)
        latest_tokens = dict(sorted(held))  # of several runs of a job only the latest can have a lease
        return {(job_id, latest_tokens[job_id]) for job_id in moved}

    async def reclaim(self, runs: Sequence[tuple[int, int]]) -> set[tuple[int, int]]:
        """Take back the jobs of *runs*, whose leases have expired, and return the runs that hold their jobs again."""
        reclaimed_ids = await self._link.call(
            lambda conn: sessions_sql.reclaim(conn, self._schema, session=self.id, runs=runs)
        )
        return {run for run in runs if run[0] in reclaimed_ids}

    def lost(self) -> None:
        """Note that a supervisor has closed this session, and any session that it was moving to."""
        self.id = self._next_id = 0

    async def close(self) -> None:
        """Close the session."""
        if self.id:
            await self._link.call(partial(sessions_sql.close_session, schema=self._schema, session=self.id))
            self.id = 0


async def keep_alive(link: Link, session: Session, settings: Settings) -> None:
    """Renew *session* in place of a parent that has died, until this task is cancelled or the session is closed."""
    while session.id:
        sent_at = time.monotonic()
        try:
            renewed = await link.call(
                lambda conn: sessions_sql.renew(conn, settings.schema_, sessions=[session.id], lease_s=settings.lease_s)
            )
            if session.id in renewed:
                session.note_renewal(sent_at)
        except DatabaseUnavailable, DatabaseError:
            await asyncio.sleep(min(0.2, settings.renew_every_s))
            continue
        await asyncio.sleep(settings.renew_every_s)
