"""Stores the outcomes of runs, and keeps each one until the database has confirmed it.

    add --> spent        --its cost is stored, then:
        --> done         --acknowledged together with the next claim--.
        --> with result  --acknowledged in a statement of their own---+--> counted, logged, off the scoreboard
        --> committed    --stored by its handler's transaction--------+
        --> other        --settled------------------------------------'--> lease lost, or in doubt --> resolved

Always true:

* A result stays here until the database has replied. The metrics count it before it leaves the scoreboard.
* A result that cannot be stored delays neither other results nor claims. If the database rejects it in every form, it
  is set aside and retried every 10 s.
* On a transient error that would affect any result (db/connections/refusals.py), the worker waits, as in an outage.
* If the reply to a statement is lost, its results are *in doubt*: they may have been stored. If a later reply reports
  the lease of such a run as lost, the worker asks the database whether the result was already stored.
* Replies identify jobs, not runs. If several runs of one job are pending, a reply refers to the latest.

Elsewhere: when a round trip is made, and what it claims (claim_loop.py).
"""

import asyncio
import time
from collections.abc import Callable, Container, Iterable
from dataclasses import replace
from typing import Any, Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.connections.refusals import NOT_IN_ENCODING, is_transient_sqlstate
from supervisor.core.db.fetch import rows
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.backoff import Backoff, cap_of, evaluate_backoff
from supervisor.core.model.claims import AckRow, SettledJob, Settlement, WorkAnswer
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.database_faults import fault_of, remedy_for
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.results.outcome_log import OutcomeLog
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.session import Session

_MAX_BATCH_SIZE: Final = 500
_MAX_LOOP_TURNS: Final = 30
_MAX_RESULT_CHARS: Final = 1_000_000
_BATCH_S: Final = 0.025  # successes and suspended workflows
_BATCH_RESULTS_S: Final = 0.005  # short, because a job runs again if its worker dies before its result is stored
_BATCH_COUNTS_S: Final = 0.1  # runs that need only be counted
_RETRY_S: Final = 10.0
_SUCCESS: Final = Outcome.done()

log = get_logger("worker")


class ResultWriter:
    """Stores the results of one worker's runs.

    Args:
        on_settled: Called after a settlement, with its runs and the new states of the jobs that it changed.
    """

    def __init__(
        self,
        *,
        link: Link,
        session: Session,
        settings: Settings,
        board: Scoreboard,
        counts: RunMetrics,
        on_settled: Callable[[list[Run], list[SettledJob]], None],
    ) -> None:
        self._link = link
        self._session = session
        self._schema = settings.schema_
        self._keep_level = settings.keep_level
        self._default_backoff = Backoff(settings.retry_base_s, settings.retry_cap_s)
        self._unknown_limit_s = settings.unknown_kind_limit_s
        self._board = board
        self._counts = counts
        self._on_settled = on_settled
        self._with_cost: list[Run] = []
        self._done: list[Run] = []
        self._committed: list[Run] = []
        self._with_result: list[Run] = []
        self._unsettled: list[Run] = []
        self._is_urgent = False  # whether `_unsettled` has more than suspended workflows
        self._set_aside_runs: list[Run] = []
        self._retry_at = 0.0
        self._doubtful: list[Run] = []
        self._ack_batch_size = _MAX_BATCH_SIZE
        self._batch_size = _MAX_BATCH_SIZE
        self._log_throttle = LogThrottle()
        self._job_log = OutcomeLog()
        self.jobs_done = 0
        self.released = 0

    @property
    def waiting(self) -> int:
        """The number of pending results, excluding those set aside."""
        return sum(map(len, (self._with_cost, self._done, self._committed, self._with_result, self._unsettled)))

    @property
    def has_any(self) -> bool:
        """Whether there is anything to store or to count."""
        return bool(
            self._done or self._committed or self._unsettled or self._with_result or self._with_cost or self._doubtful
        )

    @property
    def needs_own_statement(self) -> bool:
        """Whether anything is pending that a claim cannot store on its way."""
        return bool(self._unsettled or self._with_result or self._with_cost or self._doubtful)

    @property
    def has_results_in_doubt(self) -> bool:
        """Whether the worker must ask the database if some results were stored."""
        return bool(self._doubtful)

    @property
    def has_unsettled(self) -> bool:
        """Whether any outcome other than a success is pending."""
        return bool(self._unsettled)

    @property
    def batch_interval_s(self) -> float:
        """The least time between two round trips for what is pending, while more jobs are waiting to start."""
        if self._with_cost or (self._unsettled and self._is_urgent):
            return 0.0
        if self._with_result:
            return _BATCH_RESULTS_S
        return _BATCH_S if self._done or self._unsettled or self._doubtful else _BATCH_COUNTS_S

    def all(self) -> list[Run]:
        """All runs with a pending result, including those set aside."""
        return [*self._with_cost, *self._done, *self._with_result, *self._unsettled, *self._set_aside_runs]

    def add(self, *runs: Run) -> None:
        """Queue the outcomes of *runs* for storing, except those that are already settled or have lost their leases."""
        for run in runs:
            outcome = run.outcome
            if outcome is None:
                continue
            if run.started:
                self.jobs_done += 1
            if run.lost or run.finished:
                self._add_ended(run, outcome)
            elif run.rate_cost is not None:
                self._with_cost.append(run)
            elif outcome is _SUCCESS and run.result is None:  # fast path for an ordinary success
                self._done.append(run)
            else:
                self._queue_outcome(run, outcome)

    def _add_ended(self, run: Run, outcome: Outcome) -> None:
        """Handle a run that has lost its lease, or has finished its job in its own transaction."""
        is_revoked = outcome is not _SUCCESS and run.revoked_success is not None
        if is_revoked or run.has_unstored_result or run.has_late_value:
            self._with_result.append(run)
            return
        if run.finished:
            if self._job_log.logs_every_outcome:
                self._job_log.done(run)
            if outcome is _SUCCESS and run.result is None:  # if this worker dies, the scoreboard says the same
                self._committed.append(run)
                return
            self._count_done([run])
        self._board.free(run.entry)
        self._counts.publish_run_count()

    def count_committed(self) -> None:
        """Count the runs that have finished their jobs in their own transactions, and take them off the scoreboard."""
        if self._committed:
            runs, self._committed = self._committed, []
            self._count_done(runs)
            self._forget(runs)

    def _queue_outcome(self, run: Run, outcome: Outcome) -> None:
        if outcome.event == JobEvent.DONE:
            is_plain = (
                run.result is None
                and not run.is_value_discarded
                and run.keep_level(self._keep_level) == self._keep_level
            )
            (self._done if is_plain else self._with_result).append(run)
        else:
            self._is_urgent = outcome.event != JobEvent.WAITING or (self._is_urgent and bool(self._unsettled))
            self._unsettled.append(run)

    def _set_aside(self, run: Run, reason: str) -> None:
        """Keep *run* for a later retry, because the database rejects its outcome in every form."""
        self._set_aside_runs.append(run)
        self._retry_at = max(self._retry_at, time.monotonic() + _RETRY_S)
        self._log_throttle.emit(
            log.error,
            "result.set_aside",
            **run.log_fields(),
            reason=reason,
            did=f"kept the result, and retrying every {_RETRY_S:g} s; the job is shown as running until it is stored",
            remedy=remedy_for(fault_of(reason))
            or "check for a trigger or constraint that you have added, or for missing privileges",
        )

    def retry_set_aside(self) -> bool:
        """Requeue the results that were set aside, if their retry is due. Return whether any were requeued."""
        if not self._set_aside_runs or time.monotonic() < self._retry_at:
            return False
        runs, self._set_aside_runs = self._set_aside_runs, []
        for run in runs:
            self._queue_outcome(run, run.outcome or Outcome(JobEvent.RELEASED))
        return True

    def log_suppressed(self, *, all_: bool = False) -> None:
        """Log the counts of suppressed lines; see `OutcomeLog`."""
        self._job_log.log_suppressed(all_=all_)

    async def store_separately(self) -> list[Run]:
        """Store the next batch of each sort that needs a statement of its own. Return the successes among them.

        Raises:
            DatabaseUnavailable, DatabaseError: Some may not have been stored, and remain pending. Retrying is safe.
        """
        if self._doubtful:
            await self._resolve_doubts()
        if self._with_cost:
            await self._store_rate_costs()
        if self._unsettled:
            await self._settle(self._unsettled[: self._batch_size])
        return await self._store_next_results() if self._with_result else []

    # ---- reported costs, for rate limits by key

    async def _store_rate_costs(self) -> None:
        """Store the costs that runs have reported. Their outcomes are stored afterwards."""
        batch = self._with_cost[:_MAX_BATCH_SIZE]
        costs = [(*run.key, run.rate_cost) for run in batch if run.rate_cost is not None]
        if costs:
            try:
                await self._link.call(
                    lambda conn: run_ends_sql.store_rate_costs(conn, self._schema, self._session.id, costs)
                )
            except DatabaseError as error:
                if is_transient_sqlstate(error.sqlstate):
                    raise
                self._log_throttle.emit(log.warning, "spent.refused", reason=first_line(error), runs=len(batch))
        batch_ids = set(map(id, batch))
        self._with_cost = [run for run in self._with_cost if id(run) not in batch_ids]
        for run in batch:
            self._queue_outcome(run, run.outcome or Outcome(JobEvent.RELEASED))

    # ---- successes without a result, acknowledged with the next claim

    async def next_ack_batch(self) -> list[Run]:
        """Return the next batch of successes to acknowledge.

        Yields to the event loop while more jobs keep finishing, which is cheaper than another round trip.
        """
        for _ in range(_MAX_LOOP_TURNS if self._done else 0):
            count = len(self._done)
            await asyncio.sleep(0)
            if len(self._done) == count:
                break
        return self._done[: self._ack_batch_size]

    def acknowledged(self, runs: list[Run], answer: WorkAnswer) -> None:
        """Process the database's reply for *runs*, the batch that `next_ack_batch` returned."""
        self._ack_batch_size = min(_MAX_BATCH_SIZE, self._ack_batch_size * 2)
        del self._done[: len(runs)]
        stored = runs
        if answer.acked != len(runs):
            stored, lost = _split_by_reply(runs, {run.job.id for run in runs}.difference(answer.lost))
            self._report_lost(lost)
        self._count_done(stored)
        if self._job_log.logs_every_outcome:
            for run in stored:
                self._job_log.done(run)
        self._forget(runs)

    def note_batch_rejected(self, count: int, reason: str) -> None:
        """Halve the batch size after the database has rejected *count* acknowledgements.

        A single run may be the cause. If a batch of one is rejected, that run is set aside.
        """
        if count == 1:
            self._set_aside(self._done.pop(0), reason)
        self._ack_batch_size = max(1, count // 2)

    # ---- successes with a result

    async def _store_next_results(self) -> list[Run]:
        """Store the next batch of successes that have a result, and return their runs."""
        first = self._with_result[0]
        if (refusal := first.revoked_success) is not None:
            await self._bury(first, refusal)
            return [first]
        if first.has_late_value:
            return await self._mark_discarded()
        batch: list[Run] = []
        size = 0
        keep_level = first.keep_level(self._keep_level)
        for run in self._with_result[: self._batch_size]:
            if run.keep_level(self._keep_level) != keep_level or run.revoked_success is not None or run.has_late_value:
                continue
            size += len(run.result or "")
            if batch and size > _MAX_RESULT_CHARS:
                break
            batch.append(run)
        await self._store_with_results(batch)
        return batch

    async def _mark_discarded(self) -> list[Run]:
        """Record the next batch of values that were returned after a commit, and return their runs."""
        late = [run for run in self._with_result[: self._batch_size] if run.has_late_value and not run.revoked_success]
        parameters = run_ends_sql.discarded_parameters([run.key for run in late])
        try:
            await self._link.call(lambda conn: rows(conn, self._schema, "mark_discarded", **parameters))
        except DatabaseError as error:
            if is_transient_sqlstate(error.sqlstate):
                raise
            log.error("result.refused", **late[0].log_fields(), reason=f"{error.sqlstate}: {first_line(error)}")
        late_ids = set(map(id, late))
        self._with_result = [run for run in self._with_result if id(run) not in late_ids]
        self._count_done(late)
        for run in late:
            self._job_log.done(run)
        self._forget(late)
        return late

    async def _bury(self, run: Run, refusal: Outcome) -> None:
        """Make the job of *run* dead, although its transaction has stored it as done."""
        parameters = run_ends_sql.bury_parameters(run.job, refusal.error, self._keep_level)
        try:
            await self._link.call(lambda conn: rows(conn, self._schema, "bury_finished", **parameters))
        except DatabaseError as error:
            if is_transient_sqlstate(error.sqlstate):
                raise
            log.error("result.refused", **run.log_fields(), reason=f"{error.sqlstate}: {first_line(error)}")
        self._with_result.remove(run)
        run.outcome = refusal
        self._job_log.stored(run, SettledJob(run.job.id, "dead", None))
        self._count([(run, "dead")])
        self._forget([run])

    async def _store_with_results(self, batch: list[Run]) -> None:
        results = [(run.ack(), *run.result_and_retention()) for run in batch]
        try:
            acked = await self._link.call(
                lambda conn: run_ends_sql.finish_with_results(
                    conn,
                    self._schema,
                    session=self._session.id,
                    kept=results,
                    keep=batch[0].keep_level(self._keep_level),
                )
            )
        except DatabaseUnavailable as error:
            # `unsure` means that the statement may have committed.
            if error.unsure:
                self.mark_in_doubt(batch)
            raise
        except DatabaseError as error:
            if is_transient_sqlstate(error.sqlstate):
                self._batch_size = max(1, len(batch) // 2)  # a smaller batch needs fewer locks and less memory
                raise
            await self._find_refused_result(batch, error)
            return
        batch_ids = set(map(id, batch))
        self._with_result = [run for run in self._with_result if id(run) not in batch_ids]
        self._batch_size = min(_MAX_BATCH_SIZE, self._batch_size * 2)
        stored, lost = _split_by_reply(batch, acked)
        self._report_lost(lost)
        self._count_done(stored)
        for run in stored:
            self._job_log.done(run)
        self._forget(batch)

    async def _find_refused_result(self, batch: list[Run], error: DatabaseError) -> None:
        """Bisect the batch to find the result that cannot be stored. Its job becomes dead, as with an invalid value."""
        if len(batch) > 1:
            middle = len(batch) // 2
            await self._store_with_results(batch[:middle])
            await self._store_with_results(batch[middle:])
            return
        run = batch[0]
        log.error("result.refused", **run.log_fields(), reason=f"{error.sqlstate}: {first_line(error)}")
        text = f"the database could not store the handler's result ({error.sqlstate})"
        run.outcome, run.result = Outcome(JobEvent.DEAD, text, reason="result"), None
        self._with_result.remove(run)
        self._queue_outcome(run, run.outcome)

    # ---- all other outcomes

    async def _settle(self, batch: list[Run]) -> None:
        try:
            settled = await self._link.call(
                lambda conn: run_ends_sql.settle_prepared(
                    conn,
                    self._schema,
                    session=self._session.id,
                    settlements=[settlement_of(run, self._default_backoff) for run in batch],
                    keep=self._keep_level,
                    unknown_limit_s=self._unknown_limit_s,
                )
            )
        except DatabaseUnavailable as error:
            if error.unsure:
                self.mark_in_doubt(batch)
            raise
        except DatabaseError as error:
            if is_transient_sqlstate(error.sqlstate):
                self._batch_size = max(1, len(batch) // 2)  # a smaller batch needs fewer locks and less memory
                raise
            await self._settle_refused(batch, error)
            return
        self._on_settled(batch, settled)
        self._batch_size = min(_MAX_BATCH_SIZE, self._batch_size * 2)
        answers = {item.id: item for item in settled}
        stored, lost = _split_by_reply(batch, answers)
        # A run that never started has no result to lose: its job was already released by another process.
        self._report_lost([run for run in lost if run.started or run.is_result_in_doubt])
        batch_ids = set(map(id, batch))
        self._unsettled = [run for run in self._unsettled if id(run) not in batch_ids]
        for run in stored:
            self._job_log.stored(run, answers[run.job.id])
        self._count([(run, answers[run.job.id].status) for run in stored])
        self._forget(batch)
        self.released += sum(not run.started for run in batch)

    async def _settle_refused(self, batch: list[Run], error: DatabaseError) -> None:
        """Bisect the batch to find the outcome that cannot be stored, and store it with a substitute error text."""
        if len(batch) > 1:
            middle = len(batch) // 2
            await self._settle(batch[:middle])
            await self._settle(batch[middle:])
            return
        run = batch[0]
        if run.outcome is None or run.outcome.reason == "unstorable":
            self._unsettled.remove(run)
            self._set_aside(run, f"{error.sqlstate}: {first_line(error)}")
            return
        if error.sqlstate == NOT_IN_ENCODING and not (run.outcome.error or "").isascii():
            run.outcome = run.outcome.with_ascii_error()
            await self._settle(batch)
            return
        log.error("result.refused", **run.log_fields(), reason=f"{error.sqlstate}: {first_line(error)}")
        text = f"the database could not store the error of this attempt ({error.sqlstate})"
        run.outcome = replace(run.outcome, error=text, reason="unstorable")
        await self._settle(batch)

    # ---- lost leases, and results in doubt

    def mark_in_doubt(self, runs: Iterable[Run]) -> None:
        """Mark *runs* as in doubt: the reply was lost, so their results may have been stored."""
        for run in runs:
            run.is_result_in_doubt = True

    def drop(self, lost_runs: list[Run]) -> set[int]:
        """Forget the results of *lost_runs*, whose leases are lost.

        Returns:
            The id() of every run whose result waited here before this call.
        """
        ids = set(map(id, lost_runs))
        self._report_lost(lost_runs)
        waiting = set()
        for run in self.all():
            waiting.add(id(run))
            if id(run) in ids:
                self._board.free(run.entry)
        self._with_cost = [run for run in self._with_cost if id(run) not in ids]
        self._done = [run for run in self._done if id(run) not in ids]
        self._with_result = [run for run in self._with_result if id(run) not in ids]
        self._unsettled = [run for run in self._unsettled if id(run) not in ids]
        self._set_aside_runs = [run for run in self._set_aside_runs if id(run) not in ids]
        return waiting

    async def _resolve_doubts(self) -> None:
        """Ask the database which results in doubt were stored. The other runs lost their leases."""
        doubtful = list(self._doubtful)
        runs = [
            (run.job.id, run.job.token, run.outcome is not None and run.outcome.event == JobEvent.DONE)
            for run in doubtful
        ]
        lost = await self._link.call(lambda conn: sessions_sql.find_unstored_runs(conn, self._schema, runs))
        del self._doubtful[: len(doubtful)]
        self._log_lost([run for run in doubtful if run.key in lost])
        self._count([(run, "queued") for run in doubtful if run.key not in lost])
        self._counts.publish_run_count()

    def _report_lost(self, runs: list[Run]) -> None:
        """Handle results that the database did not accept, because their leases were lost.

        A result in doubt may instead have been stored earlier, so it is kept for `_resolve_doubts`.
        """
        self._log_lost([run for run in runs if not run.is_result_in_doubt])
        self._doubtful += [run for run in runs if run.is_result_in_doubt]

    def _log_lost(self, runs: list[Run]) -> None:
        if runs:
            metrics().leases_lost.inc(len(runs))
            self._log_throttle.emit(
                log.warning,
                "lease.lost",
                job_ids=[run.job.id for run in runs[:20]],
                claims=[run.job.token for run in runs[:20]],
                count=len(runs),
                did="dropped the results",
            )

    def _count(self, stored: list[tuple[Run, str]]) -> None:
        """Add stored runs to the metrics, each with its job's new status. Do this before they leave the scoreboard."""
        now = time.monotonic()
        for run, status in stored:
            self._counts.stored(run, status, now)
        self._counts.flush()

    def _count_done(self, runs: list[Run]) -> None:
        self._counts.succeeded(runs, time.monotonic())
        self._counts.flush()

    def _forget(self, runs: list[Run]) -> None:
        self._board.free(*[run.entry for run in runs])
        self._counts.publish_run_count()


def _split_by_reply(runs: list[Run], ids: Container[int]) -> tuple[list[Run], list[Run]]:
    """Split *runs* into those confirmed by a reply that lists the jobs *ids*, and those whose leases were lost.

    A job is claimed again only after its lease has ended, so the reply refers to the latest run of each job.
    """
    latest = {run.job.id: run for run in sorted(runs, key=lambda run: run.job.token)}
    confirmed = [run for run in runs if run.job.id in ids and latest[run.job.id] is run]
    if len(confirmed) == len(runs):
        return confirmed, []
    confirmed_ids = set(map(id, confirmed))
    return confirmed, [run for run in runs if id(run) not in confirmed_ids]


def acks_of(runs: list[Run]) -> list[AckRow]:
    """What `Run.ack` returns for each of *runs*, whose handlers have returned, without a call for each."""
    return [
        (run.job.id, run.job.token, run.ended - run.started, run.job.tid if run.step_calls is None else "")
        for run in runs
    ]


def settlement_of(run: Run, default: Backoff) -> Settlement:
    """Build the argument of `settle` for *run*. The backoff comes from its error, its handler or else *default*."""
    outcome = run.outcome or Outcome(JobEvent.RELEASED)
    backoff: Any = outcome.backoff or (run.handler.backoff if run.handler is not None else None)
    if outcome.event == JobEvent.FAILED and outcome.delay is None and callable(backoff):
        delay, problem = evaluate_backoff(backoff, run.job.attempt)
        if problem is not None:
            log.warning("backoff.ignored", **run.log_fields(), reason=problem)
        outcome = replace(outcome, delay=delay)
    chosen_backoff = backoff if isinstance(backoff, Backoff) else default
    if outcome.event == JobEvent.UNAVAILABLE and outcome.delay is not None and not outcome.reported:
        outcome = replace(outcome, delay=min(outcome.delay, cap_of(backoff or default)))
    if outcome.event == JobEvent.UNAVAILABLE and callable(backoff):  # the database may count it as a failure
        delay, _ = evaluate_backoff(backoff, run.job.attempt)
        chosen_backoff = default if delay is None else Backoff(delay, delay)
    return Settlement(run.job.id, run.job.token, outcome, chosen_backoff.base, chosen_backoff.cap)
