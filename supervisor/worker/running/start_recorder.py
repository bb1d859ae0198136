"""Records in the database that a prefetched job is about to start, if its handler has `max_crashes=0`.

When a machine is lost, such a job is dead if it may have started. The record lets the sweep release all the others.

    backlog --a slot is free--> record_starts --confirmed--> the executor starts it
                                              --refused----> released: it was cancelled, or has lost its lease
                                              --no reply---> asked again after a pause

Always true: such a job starts only after the database has confirmed its record. It stays in the backlog until then, so
it can be released at any time. Records use the worker's own connection, and never wait for those of handlers.

Elsewhere: the SQL, and the claims that need no further record (db/schema/functions/043_starts.sql).
"""

import asyncio
import contextvars
import time
from collections.abc import Callable, Mapping
from typing import Final

from supervisor.db.connections.link import DatabaseError, Link, first_line
from supervisor.db.queries import sessions as sessions_sql
from supervisor.errors import DatabaseUnavailable
from supervisor.metrics import metrics
from supervisor.model.handler import Handler
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.claiming.session import Session
from supervisor.worker.run import Run

_RETRY_S: Final = 0.25

log = get_logger("worker")


def recorded_kinds(handlers: Mapping[str, Handler[...]]) -> frozenset[str]:
    """The kinds whose starts are recorded. Batch handlers are left out, because a batch forms only as it starts."""
    return frozenset(kind for kind, handler in handlers.items() if handler.max_crashes == 0 and not handler.batch)


class StartRecorder:
    """Records starts of the kinds that *session* has declared, in one statement at a time."""

    def __init__(self, link: Link, schema: str, session: Session) -> None:
        self._link = link
        self._schema = schema
        self._session = session
        self.kinds = session.recorded_kinds
        self.pending: list[Run] = []
        """The runs whose records are being written."""
        self._task: asyncio.Task[None] | None = None
        self._repeats = LogThrottle(5.0)

    @property
    def is_busy(self) -> bool:
        """Whether a statement is in flight, or has just failed. A handler may also have cancelled its task."""
        return bool(self.pending) and self._task is not None and not self._task.done()

    def record(self, runs: list[Run], on_answer: Callable[[list[Run], list[Run]], None]) -> None:
        """Record the starts of *runs*. *on_answer* gets the confirmed and the refused ones, or none after an error."""
        self.pending = runs
        self._task = asyncio.Task(self._record(runs, on_answer), context=contextvars.Context())

    async def _record(self, runs: list[Run], on_answer: Callable[[list[Run], list[Run]], None]) -> None:
        began, keys = time.monotonic(), [run.key for run in runs]
        confirmed: list[Run] = []
        refused: list[Run] = []
        try:
            recorded = await self._link.call(
                lambda conn: sessions_sql.record_starts(conn, self._schema, session=self._session.id, runs=keys)
            )
        except (DatabaseUnavailable, DatabaseError) as error:
            metrics().errors.labels("exchange").inc()
            if isinstance(error, DatabaseError):  # the parent logs an outage once for all workers
                self._repeats.tell(log.warning, "database.refused", reason=first_line(error), retry_in_s=_RETRY_S)
            await asyncio.sleep(_RETRY_S)
        else:
            took_s = time.monotonic() - began
            for run in runs:
                run.start_recorded, run.recording_s = run.key in recorded, took_s
                (confirmed if run.start_recorded else refused).append(run)
        self.pending = []
        on_answer(confirmed, refused)
