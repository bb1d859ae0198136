"""Runs maintenance tasks in batches of adaptive size. Each batch is one statement that commits.

    a batch was quick              --> the next one is twice as large, up to the task's limit
    it was slow                    --> half as large
    it timed out, or an item failed --> a quarter as large
    so did a batch of one item     --> that item is set aside and reported, and tried again later

Always true: while a task is behind, it pauses between batches for a quarter of the time that the last one took. So it
runs as fast as the database allows, but never monopolizes a connection.

Elsewhere: the tasks (service/parent/maintenance/timers.py and retention.py, outbox/retention.py); how long an item
stays aside (schema/functions/044_set_aside.sql).
"""

import time
from collections.abc import Awaitable, Callable
from typing import Final

from psycopg import AsyncConnection

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import get_logger
from supervisor.errors import DatabaseUnavailable

_SLOW_S: Final = 0.5
_TOO_SLOW_S: Final = 2.0
_MIN_PAUSE_S: Final = 0.002
# The SQLSTATEs that a batch's size or one of its items can cause: a timeout, too many locks, a server limit, invalid or
# corrupt data, a constraint, a trigger. A smaller batch would not fix other errors, such as a missing privilege.
_BATCH_SQLSTATES: Final = ("57014", "53200", "54", "21", "22", "XX", "23", "27", "P0")

log = get_logger("upkeep")


class MaintenanceTask:
    """One maintenance task, whose batches have at most *max_size* items."""

    def __init__(self, name: str, link: AnyLink, max_size: int) -> None:
        self.name = name
        self.size = max_size
        """The size of the next batch."""
        self.has_more = False
        """Whether the next batch should follow after `pause_s`."""
        self._link = link
        self._max_size = max_size
        self._last_duration_s = 0.0
        self._behind_since: float | None = None
        self._lag_gauge = metrics().maintenance_lag_seconds.labels(name)

    @property
    def pause_s(self) -> float:
        """The pause after the last batch."""
        return max(_MIN_PAUSE_S, min(self._last_duration_s, _TOO_SLOW_S) / 4)

    async def run_batch[T](
        self,
        work: Callable[[AsyncConnection, int], Awaitable[T]],
        set_aside: Callable[[AsyncConnection], Awaitable[str | None]] | None = None,
    ) -> T:
        """Call *work* with the size of a batch. The caller then calls `record_batch`. Raises like Link.call.

        Args:
            set_aside: Sets the first item aside and returns its name, or returns None if it cannot.
        """
        started_at = time.monotonic()
        self.has_more = False
        try:
            return await self._link.call(lambda conn: work(conn, self.size))
        except (DatabaseError, DatabaseUnavailable) as error:
            self._update_lag(behind=True)
            if not _is_caused_by_batch(error):
                raise
            if self.size > 1:
                self.size = max(1, self.size // 4)
                self.has_more = True
            elif set_aside is not None and (item := await self._link.call(set_aside)) is not None:
                self.has_more = True
                metrics().set_aside.inc()
                log.error(
                    "upkeep.set_aside",
                    chore=self.name,
                    item=item,
                    reason=first_line(error),
                    did="continuing with the other tasks, and retrying this one after 5 s to 15 min",
                )
            raise
        finally:
            self._last_duration_s = time.monotonic() - started_at

    def record_batch(self, items: int, *, more: bool) -> None:
        """Record that the last batch had this many *items* and whether *more* are due, and adjust the size."""
        self.has_more = more
        self._update_lag(behind=more)
        if items > 0:
            # If small batches are slow too, the cause is probably latency or load rather than their size.
            slow_s = _SLOW_S if self.size > self._max_size // 8 else _TOO_SLOW_S
            if self._last_duration_s > slow_s:
                self.size = max(1, self.size // 2)
            elif self._last_duration_s < slow_s / 2:
                self.size = min(self._max_size, 2 * self.size)

    def _update_lag(self, *, behind: bool) -> None:
        now = time.monotonic()
        self._behind_since = (self._behind_since or now) if behind else None
        self._lag_gauge.set(now - (self._behind_since or now))


def _is_caused_by_batch(error: DatabaseError | DatabaseUnavailable) -> bool:
    if isinstance(error, DatabaseUnavailable):  # behind a pooler, the link's timeout replaces statement_timeout
        return error.unsure and isinstance(error.__cause__, TimeoutError)
    return (error.sqlstate or "").startswith(_BATCH_SQLSTATES)
