"""The worker's part of the circuit breaker: it holds back jobs of closed needs, and reports failures and successes.

    learn        the parent sends the states of the needs
    closed_for   the executor asks before it starts a job, and returns the job to the database if its need is closed
    as_outage    turns a failed run into one that lacks its need
    ended        records the evidence of a run: the call site at which it lacked a need, or that it succeeded
    tick         records the successful steps of running workflows, and sends all evidence in one statement

Always true: evidence that the database has not accepted is sent again.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from supervisor.db.connections.link import DatabaseError, Link, first_line
from supervisor.db.schema.constants import NEED_HEADER
from supervisor.errors import DatabaseUnavailable
from supervisor.features.needs import queries as needs_sql
from supervisor.features.needs.call_sites import BETWEEN_STEPS
from supervisor.features.needs.queries import Evidence
from supervisor.model.claims import ClaimedJob
from supervisor.model.handler import Handler
from supervisor.model.outcome import Outcome
from supervisor.model.transitions import JobEvent
from supervisor.runtime.log import LogThrottle, get_logger

if TYPE_CHECKING:
    from supervisor.worker.run import Run

_AGAIN_S: Final = 1.0
_WATCHED_S: Final = 0.5

log = get_logger("worker")


class KnownNeeds:
    """A worker's view of the states of needs."""

    def __init__(self, link: Link, schema: str) -> None:
        self._link = link
        self._schema = schema
        self.known: Mapping[str, int | None] = {}
        """Each recently unavailable need, with the time at which it was closed, or None if its jobs may run."""
        self._seen: dict[Evidence, float] = {}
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
        """Record the evidence that the outcome of *run* provides about its needs."""
        outcome, calls, kind = run.outcome, run.calls, run.job.kind
        if outcome is None or run.handler is None:
            return
        if outcome.event == JobEvent.UNAVAILABLE and outcome.need is not None:
            site = BETWEEN_STEPS if calls is None else calls.lacked_at(run.deadline)
            self._note(Evidence(outcome.need, "lacked", kind, site), run.started)
            self._not_before = 0.0  # send at once: until then, successes at this site do not count
        self._note_steps(run)
        if outcome.event not in (JobEvent.DONE, JobEvent.WAITING):
            return
        for name in self._known_of(run):
            if calls is None:
                self._note(Evidence(name, "run"), run.started)
            elif outcome.event == JobEvent.WAITING:
                if NEED_HEADER in run.job.headers:
                    self._note(Evidence(name, "waits", kind, BETWEEN_STEPS, run.job.id), run.started)
            else:
                self._note(Evidence(name, "site", kind, BETWEEN_STEPS), run.started)
                if not calls.replayed:
                    self._note(Evidence(name, "all steps", kind), run.started)

    def tick(self, running: Iterable[Run]) -> None:
        """Send the collected evidence, including that from steps of running jobs. Call it a few times a second."""
        if self.known:
            for run in running:
                self._note_steps(run)
        if self._seen and self._sending is None and time.monotonic() >= self._not_before:
            self._sending = asyncio.get_running_loop().create_task(self._send())
            self._sending.add_done_callback(self._sent)

    def _note_steps(self, run: Run) -> None:
        if run.calls is None or not (worked := list(run.calls.take_worked())):
            return
        for name in self._known_of(run):
            for site, began in worked:
                self._note(Evidence(name, "site", run.job.kind, site), began)

    def _known_of(self, run: Run) -> list[str]:
        """The needs of *run* that have recently been unavailable."""
        declared = () if run.handler is None else run.handler.needs.of(run.job.payload)
        return [name for name in (*declared, *_admitted(run.job)) if name in self.known]

    def _note(self, evidence: Evidence, began: float) -> None:
        self._seen[evidence] = max(began, self._seen.get(evidence, 0.0))

    def _sent(self, task: asyncio.Task[None]) -> None:
        self._sending = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("needs.failed", error=repr(error), exc_info=error)

    async def _send(self) -> None:
        seen, self._seen = self._seen, {}
        if all(self.known.get(observation.need) is None for observation in seen):
            self._not_before = time.monotonic() + _WATCHED_S
        try:
            again = await self._link.call(
                lambda conn: needs_sql.report(
                    conn, self._schema, {observation: time.monotonic() - began for observation, began in seen.items()}
                )
            )
        except (DatabaseUnavailable, DatabaseError) as error:
            reason = error.reason if isinstance(error, DatabaseUnavailable) else first_line(error)
            self._repeats.tell(log.warning, "needs.delayed", reason=reason)
            self._not_before = time.monotonic() + _AGAIN_S
            again = {observation.need for observation in seen}
        for observation, began in seen.items():
            if observation.need in again:
                self._note(observation, began)


def as_outage(run: Run, outcome: Outcome, error: BaseException) -> Outcome:
    """Turn a failed *outcome* into "unavailable" if *error* indicates an outage of the handler's only need."""
    if outcome.event != JobEvent.FAILED or outcome.reason == "retry" or run.handler is None:
        return outcome
    name = run.handler.needs.lacked(run.job.payload, error)
    return outcome if name is None else replace(outcome, event=JobEvent.UNAVAILABLE, reason="need", need=name)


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
