"""Records in the database that a prefetched job is about to start, if its handler has `max_crashes=0`.

When a machine is lost, such a job is dead if it may have started. The record lets the sweep release all the others.

    backlog --a slot is free--> record_starts --confirmed--> the executor starts it
                                              --refused----> released: it was cancelled, or has lost its lease
                                              --no reply---> asked again after a pause

Always true: such a job starts only after the database has confirmed its record. It stays in the backlog until then, so
it can be released at any time. Records use the worker's own connection, and never wait for those of handlers.
The claim loop sends a record only with or after the pending outcomes, so a lost machine costs at most one job per slot.

Elsewhere: the SQL, and the claims that need no further record (core/db/schema/functions/043_starts.sql).
"""

import time
from collections.abc import Mapping

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.model.claims import Ack
from supervisor.core.model.handler import Handler
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.session import Session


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
        """The runs that wait for their records."""

    async def record(self, finished: Ack | None, keep: int) -> list[Run]:
        """Record the pending starts, acknowledge a *finished* job, and return the runs. Raises what Link.call does."""
        runs, sent_at = self.pending, time.monotonic()
        keys = [run.key for run in runs]
        recorded = await self._link.call(
            lambda conn: sessions_sql.record_starts(
                conn, self._schema, session=self._session.id, runs=keys, finished=finished, keep=keep
            )
        )
        self.pending, took_s = [], time.monotonic() - sent_at
        for run in runs:
            run.start_recorded, run.start_record_wait_s = run.key in recorded, took_s
        return runs
