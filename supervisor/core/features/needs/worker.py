"""The worker's part of the circuit breaker: it holds back jobs of closed needs, and reports failures and successes.

    update_states         the parent sends the states of the needs
    blocking_need         the executor asks before it starts a job, and returns it to the database if its need is closed
    reclassify_as_outage  turns a failed run into one that lacks its need
    record_outcome        records the evidence of a run: the call site at which it lacked a need, or that it succeeded
    tick                  records the successful steps of running workflows, and sends all evidence in one statement

Always true: evidence that the database has not accepted is sent again.
"""

import asyncio
import json
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.schema.constants import NEED_HEADER
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.features.needs.call_sites import BETWEEN_STEPS
from supervisor.core.features.needs.model import retry_after_s
from supervisor.core.features.needs.queries import Evidence
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.handler import Handler
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable

if TYPE_CHECKING:
    from supervisor.service.worker.state.run import Run

_RETRY_S: Final = 1.0
_WATCHED_REPORT_EVERY_S: Final = 0.5

log = get_logger("worker")


class KnownNeeds:
    """A worker's view of the states of needs."""

    def __init__(self, link: Link, schema: str) -> None:
        self._link = link
        self._schema = schema
        self.recently_unavailable: Mapping[str, int | None] = {}
        """Each recently unavailable need, with the time at which it was closed, or None if its jobs may run."""
        self._unsent_evidence: dict[Evidence, float] = {}
        self._send_task: asyncio.Task[None] | None = None
        self._not_before = 0.0
        self._log_throttle = LogThrottle()

    def update_states(self, known: Mapping[str, int | None]) -> None:
        """Use the states of needs that the parent has sent."""
        self.recently_unavailable = known

    def blocking_need(self, job: ClaimedJob, handler: Handler[...]) -> str | None:
        """The closed need for which *job* has to wait; None if it may run."""
        admitted_at = _admission_times(job)
        for name in {*handler.needs.of(job.payload), *admitted_at} if admitted_at else handler.needs.of(job.payload):
            closed_at = self.recently_unavailable.get(name)
            if closed_at is not None and admitted_at.get(name, 0) < closed_at:
                return name
        return None

    def record_outcome(self, run: Run) -> None:
        """Record the evidence that the outcome of *run* provides about its needs."""
        outcome, calls, kind = run.outcome, run.step_calls, run.job.kind
        if outcome is None or run.handler is None:
            return
        if outcome.event == JobEvent.UNAVAILABLE and outcome.need is not None:
            site = BETWEEN_STEPS if calls is None else calls.outage_site(run.deadline)
            self._add_evidence(Evidence(outcome.need, "lacked", kind, site), run.started)
            self._not_before = 0.0  # send at once: until then, successes at this site do not count
        self._add_step_evidence(run)
        if outcome.event not in (JobEvent.DONE, JobEvent.WAITING):
            return
        for name in self._known_needs_of(run):
            if calls is None:
                self._add_evidence(Evidence(name, "run"), run.started)
            elif outcome.event == JobEvent.WAITING:
                if NEED_HEADER in run.job.headers:
                    self._add_evidence(Evidence(name, "waits", kind, BETWEEN_STEPS, run.job.id), run.started)
            else:
                self._add_evidence(Evidence(name, "site", kind, BETWEEN_STEPS), run.started)
                if not calls.replayed:
                    self._add_evidence(Evidence(name, "all steps", kind), run.started)

    def tick(self, running: Iterable[Run]) -> None:
        """Send the collected evidence, including that from steps of running jobs. Call it a few times a second."""
        if self.recently_unavailable:
            for run in running:
                self._add_step_evidence(run)
        if self._unsent_evidence and self._send_task is None and time.monotonic() >= self._not_before:
            self._send_task = asyncio.get_running_loop().create_task(self._send())
            self._send_task.add_done_callback(self._on_send_done)

    def _add_step_evidence(self, run: Run) -> None:
        if run.step_calls is None or not (successes := list(run.step_calls.pop_succeeded())):
            return
        for name in self._known_needs_of(run):
            for site, began in successes:
                self._add_evidence(Evidence(name, "site", run.job.kind, site), began)

    def _known_needs_of(self, run: Run) -> list[str]:
        """The needs of *run* that have recently been unavailable."""
        declared = () if run.handler is None else run.handler.needs.of(run.job.payload)
        return [name for name in (*declared, *_admission_times(run.job)) if name in self.recently_unavailable]

    def _add_evidence(self, evidence: Evidence, began: float) -> None:
        self._unsent_evidence[evidence] = max(began, self._unsent_evidence.get(evidence, 0.0))

    def _on_send_done(self, task: asyncio.Task[None]) -> None:
        self._send_task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("needs.failed", error=repr(error), exc_info=error)

    async def _send(self) -> None:
        unsent, self._unsent_evidence = self._unsent_evidence, {}
        if all(self.recently_unavailable.get(observation.need) is None for observation in unsent):
            self._not_before = time.monotonic() + _WATCHED_REPORT_EVERY_S
        try:
            needs_to_resend = await self._link.call(
                lambda conn: needs_sql.report(
                    conn, self._schema, {observation: time.monotonic() - began for observation, began in unsent.items()}
                )
            )
        except (DatabaseUnavailable, DatabaseError) as error:
            reason = error.reason if isinstance(error, DatabaseUnavailable) else first_line(error)
            self._log_throttle.emit(log.warning, "needs.delayed", reason=reason)
            self._not_before = time.monotonic() + _RETRY_S
            needs_to_resend = {observation.need for observation in unsent}
        for observation, began in unsent.items():
            if observation.need in needs_to_resend:
                self._add_evidence(observation, began)


def reclassify_as_outage(run: Run, outcome: Outcome, error: BaseException) -> Outcome:
    """Turn a failed *outcome* into "unavailable" if *error* indicates an outage of the handler's only need."""
    if outcome.event != JobEvent.FAILED or outcome.reason == "retry" or run.handler is None:
        return outcome
    name = run.handler.needs.unavailable_need(run.job.payload, error)
    if name is None:
        return outcome
    return replace(outcome, event=JobEvent.UNAVAILABLE, delay=retry_after_s(error), reason="need", need=name)


def _admission_times(job: ClaimedJob) -> dict[str, int]:
    """When *job* was admitted to probe, by need (epoch microseconds)."""
    if NEED_HEADER not in job.headers:
        return {}
    headers = json.loads(job.headers)
    return {
        name.removeprefix(NEED_HEADER): int(at)
        for name, at in headers.items()
        if name.startswith(NEED_HEADER) and str(at).isdecimal()
    }
