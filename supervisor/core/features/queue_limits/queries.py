"""Reads the settings of queues, and counts the jobs that are already running when a queue gets a new `max_running`.

    set_queue --> not counted: nothing is claimed --> await_claims, running_of ..., count_queue --> claims resume

Elsewhere: what the settings mean (sql/settings.sql); changing them (api.py); when the jobs are counted (parent.py,
tools/cli/queues.py).
"""

from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import AsyncCursor, Cursor, errors
from psycopg.rows import tuple_row

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import PsycopgAdapter, PsycopgAsyncAdapter
from supervisor.core.db.arrays import numbers
from supervisor.core.db.sending import ask, parse_timestamp
from supervisor.core.db.statements import statement
lazy from supervisor.core.model.connections import AsyncConn, SyncConn

_READ_AT_ONCE: Final = 100_000


class QueueSettings(NamedTuple):
    """A queue's limits and pause state, as returned by `queue_settings`.

    Attributes:
        name: The queue's name.
        paused_at, paused_by, paused_s: When the queue was paused, by whom, and how many seconds ago. All are None if
            the queue is not paused.
        limited_at: When `max_running` was set.
        max_running: The maximum number of the queue's jobs that run at once across all workers, or None if there is no
            limit.
        counted: Whether the jobs that were already running when `max_running` was set have been counted. Workers claim
            no jobs from a queue with `max_running` until this count is complete.
        running: The number of jobs that currently count towards `max_running`, or None if that limit is not set.
        rate_limit, rate_period_s: At most `rate_limit` jobs start in any period of `rate_period_s` seconds. None if the
            queue has no rate limit.
        rate_free: The number of jobs that the rate limit allows to start now, or None if the queue has no rate limit.
        max_per_worker: The maximum number of the queue's jobs that each worker runs at once, or None if there is no
            limit.
    """

    name: str
    paused_at: datetime | None
    paused_by: str | None
    max_running: int | None
    limited_at: datetime | None
    counted: bool
    running: int | None
    rate_limit: int | None = None
    rate_period_s: float | None = None
    paused_s: float | None = None
    rate_free: int | None = None
    max_per_worker: int | None = None

    @property
    def paused(self) -> bool:
        """Whether the queue is paused. Workers do not claim jobs from a paused queue."""
        return self.paused_at is not None


def list_settings(schema: str) -> Operation[list[QueueSettings]]:
    """List every queue that has settings, in the order of their names."""
    return [
        QueueSettings(*row)._replace(paused_at=parse_timestamp(row[1]), limited_at=parse_timestamp(row[4]))
        for row in (yield from ask(schema, "queue_settings"))
    ]


def settings(conn: SyncConn, schema: str) -> list[QueueSettings]:
    """Run `list_settings` on one of our own connections."""
    return PsycopgAdapter(conn).run(list_settings(schema))


async def settings_async(conn: AsyncConn, schema: str) -> list[QueueSettings]:
    """Async version of `settings`."""
    return await PsycopgAsyncAdapter(conn).run(list_settings(schema))


def names(conn: SyncConn, schema: str) -> list[str]:
    """The names of the queues in use, sorted."""
    with Cursor(conn, row_factory=tuple_row) as cur:
        return [row[0] for row in cur.execute(statement("queue_names", schema), prepare=False).fetchall()]


class Counting:
    """Counts a queue's running jobs for its new `max_running`, one statement at a time.

    Nothing is claimed from the queue meanwhile, so the number of running jobs can only fall. Each statement reads up to
    100,000 jobs in its own transaction, so the connection must be in autocommit mode.
    """

    def __init__(self, queue: QueueSettings) -> None:
        self.queue = queue
        self._cursor: tuple[Any, Any, Any] = (None, None, None)
        self._ids: list[int] = []
        self._tokens: list[int] = []
        self._next_statement = "await_claims"

    @property
    def has_awaited_claims(self) -> bool:
        """Whether the first statement, which waits for claims in progress, has finished."""
        return self._next_statement != "await_claims"

    def step(self, conn: SyncConn, schema: str) -> bool | None:
        """Send the next statement. Return None if more statements follow.

        After the last one, return whether the count was stored. It is discarded if the queue was already counted, or if
        its limit has changed.

        Raises:
            psycopg.Error 55P03: The wait for a claim in progress timed out. Call this method again.
        """
        with Cursor(conn, row_factory=tuple_row) as cur:
            return self._handle_row(cur.execute(*self._statement(schema), prepare=False).fetchone())

    def try_step(self, conn: SyncConn, schema: str) -> bool | None:
        """Like `step`, but also return None if the wait for a claim times out."""
        try:
            return self.step(conn, schema)
        except errors.LockNotAvailable:
            return None

    async def step_async(self, conn: AsyncConn, schema: str) -> bool | None:
        """Async version of `step`."""
        async with AsyncCursor(conn, row_factory=tuple_row) as cur:
            return self._handle_row(await (await cur.execute(*self._statement(schema), prepare=False)).fetchone())

    def _statement(self, schema: str) -> tuple[bytes, dict[str, object]]:
        return statement(self._next_statement, schema), {
            "queue": self.queue.name,
            "priority": self._cursor[0],
            "at": self._cursor[1],
            "id": self._cursor[2],
            "most": _READ_AT_ONCE,
            "limited_at": self.queue.limited_at,
            "ids": numbers(self._ids),
            "tokens": numbers(self._tokens),
        }

    def _handle_row(self, row: tuple[Any, ...] | None) -> bool | None:
        if self._next_statement == "count_queue":
            return bool(row and row[0])
        if self._next_statement == "running_of" and row is not None:
            self._ids += row[0]
            self._tokens += row[1]
            self._cursor = row[2], row[3], row[4]
        has_read_all = self._next_statement == "running_of" and self._cursor[0] is None
        self._next_statement = "count_queue" if has_read_all else "running_of"
        return None
