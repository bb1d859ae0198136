"""What this worker knows of the things that jobs need: which are away, and which work.

    parent --learn--> a job that needs a closed one is held: it goes back without a run   (executor.py)
    a run that needs a watched one succeeds --ended--> latest start for each need --tick--> one statement

Always true: while nothing is known to be away, this costs one look at an empty dict for each job. The database decides
what follows; a worker that has not heard of it yet runs the job, and that costs no attempt.

Elsewhere: who decides (db/schema/functions/049_needs.sql); who tells the worker (parent/dispatch/dispatch.py).
"""

import asyncio
import json
import time
from collections.abc import Iterable, Mapping
from typing import Final

from supervisor.db.connections.link import DatabaseError, Link, first_line
from supervisor.db.queries import needs as needs_sql
from supervisor.db.queries.worker import ClaimedJob
from supervisor.db.schema.constants import NEED_HEADER
from supervisor.errors import DatabaseUnavailable
from supervisor.model.handler import Handler
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.run import Run

_AGAIN_S: Final = 1.0
_WATCHED_S: Final = 0.5

log = get_logger("worker")


class KnownNeeds:
    """What one worker knows of needs."""

    def __init__(self, link: Link, schema: str) -> None:
        self._link = link
        self._schema = schema
        self.known: Mapping[str, int | None] = {}
        """Each need that jobs have lacked lately, with the time when it was closed; None if jobs may run."""
        self._works: dict[str, float] = {}
        self._sending: asyncio.Task[None] | None = None
        self._not_before = 0.0
        self._repeats = LogThrottle()

    def learn(self, known: Mapping[str, int | None]) -> None:
        """Use the states of needs that the parent has sent."""
        self.known = known

    def closed_for(self, job: ClaimedJob, handler: Handler[...]) -> str | None:
        """The closed need for which *job* has to wait; None if it may run."""
        admitted = _admitted(job)
        for name in {*handler.needs.of(job.payload), *admitted} if admitted else handler.needs.of(job.payload):
            closed_at = self.known.get(name)
            if closed_at is not None and admitted.get(name, 0) < closed_at:
                return name
        return None

    def ended(self, run: Run) -> None:
        """Note the end of *run*. A success shows that its needs work."""
        if run.outcome is None or run.outcome.event != "done" or run.handler is None:
            return
        for name in (*run.handler.needs.of(run.job.payload), *_admitted(run.job)):
            if name in self.known:
                self._works[name] = max(run.started, self._works.get(name, 0.0))

    def tick(self) -> None:
        """Report the needs that work. Call it a few times a second."""
        if self._works and self._sending is None and time.monotonic() >= self._not_before:
            self._sending = asyncio.get_running_loop().create_task(self._send())
            self._sending.add_done_callback(self._sent)

    def _sent(self, task: asyncio.Task[None]) -> None:
        self._sending = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("needs.failed", error=repr(error), exc_info=error)

    async def _send(self) -> None:
        works, self._works = self._works, {}
        if all(self.known.get(name) is None for name in works):
            self._not_before = time.monotonic() + _WATCHED_S
        try:
            noted: Iterable[str] = await self._link.call(
                lambda conn: needs_sql.works(
                    conn, self._schema, {name: time.monotonic() - began for name, began in works.items()}
                )
            )
        except (DatabaseUnavailable, DatabaseError) as error:
            reason = error.reason if isinstance(error, DatabaseUnavailable) else first_line(error)
            self._repeats.tell(log.warning, "needs.delayed", reason=reason)
            self._not_before = time.monotonic() + _AGAIN_S
            noted = ()
        for name in works.keys() - set(noted):
            self._works[name] = max(works[name], self._works.get(name, 0.0))


def _admitted(job: ClaimedJob) -> dict[str, int]:
    """When *job* was admitted to probe, by need (epoch microseconds)."""
    if NEED_HEADER not in job.headers:
        return {}
    found = json.loads(job.headers)
    return {
        name.removeprefix(NEED_HEADER): int(at)
        for name, at in found.items()
        if name.startswith(NEED_HEADER) and str(at).isdecimal()
    }
