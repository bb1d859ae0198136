"""A worker's claim loop, which stores the outcomes of runs and claims new jobs.

    returned runs --> results -----------+
                                         |  one round trip at a time; it acknowledges results and claims jobs
    wake, free slots --> claimer --------+--> work() --> executor.take

Results that arrive during a round trip form the next batch. While the backlog has jobs, successes and suspended
workflows are also batched for 25 ms, because storing them individually would cost more than running a short job.
Successes with a stored result are batched for 5 ms. Jobs that their own transactions have finished need only be
counted, and are batched for 100 ms.

Always true: if the reply to a claim is lost, the worker moves to a new session before it claims again. It claims
nothing while `max_unacked` results are pending. The scoreboard shows how long the worker has been waiting for the
database, and an error reply does not reset that time.

Elsewhere: the claims (claimer.py); pending results (result_writer.py); running jobs (executor.py); moving the session
(session_recovery.py).
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import ClaimedJob, SettledJob, WorkAnswer
from supervisor.core.runtime.clock import jitter
from supervisor.core.runtime.database_faults import fault_of
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable, SessionClosed
from supervisor.service.wire.hand_over_messages import TakeOver
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.claiming.claim_reports import ClaimReports
from supervisor.service.worker.claiming.claimer import Claimer
from supervisor.service.worker.claiming.session_recovery import SessionRecovery
from supervisor.service.worker.claiming.unknown_floods import UnknownKindFloods
from supervisor.service.worker.common import WorkerCommon
from supervisor.service.worker.isolation.taken_calls import TakenCalls
from supervisor.service.worker.results.result_writer import ResultWriter
from supervisor.service.worker.running.executor import Executor, Sink
from supervisor.service.worker.running.start_recorder import StartRecorder
from supervisor.service.worker.state.run import Run, RunKey

_PAUSE_S: Final = (0.05, 2.0)  # the shortest and the longest pause after a failure
_ONE_ACKNOWLEDGED: Final = WorkAnswer([], {}, acked=1, lost=[], short=False, next_s=None, now=0.0)

log = get_logger("worker")


class ClaimLoop:
    """Stores results and claims jobs.

    Args:
        make_executor: Creates the worker's executor, which returns its runs to this loop.
        recorder: The recorder of starts that the executor uses.
    """

    def __init__(
        self,
        common: WorkerCommon,
        make_executor: Callable[[Sink], Executor],
        recorder: StartRecorder,
        marks: LaneMarks,
        reports: ClaimReports,
    ) -> None:
        settings, link, session = common.settings, common.link, common.session
        board, counts = common.board, common.counts
        self._link = link
        self._session = session
        self._schema = settings.schema_
        self._keep_level = settings.keep_level
        self._board = board
        self._counts = counts
        self.taken_calls: TakenCalls | None = None
        """Set in a worker whose jobs use the slots of another worker."""
        self._results = ResultWriter(
            link=link, session=session, settings=settings, board=board, counts=counts, on_settled=self._on_settled
        )
        self._recorder = recorder
        self.executor = executor = make_executor(self)
        self._jobs = executor.jobs
        self._recovery = SessionRecovery(session, self._results, self._jobs, executor.forget)
        self._wakeup = asyncio.Event()
        self._claimer = Claimer(common, executor, self._results, self._recovery, marks, reports, self._wakeup.set)
        # The parent's messages go straight to the claimer.
        self.plan = self._claimer.plan
        self.wake = self._claimer.wake
        self.note_offer_changed = self._claimer.note_offer_changed
        self._floods = UnknownKindFloods(link, marks, settings, common.handlers.keys())
        self._round_began_at = 0.0
        self._closing = False
        self._wants_record = False
        self._suspect_request: asyncio.Future[bool] | None = None
        self._log_throttle = LogThrottle()
        self._failures = 0
        self._collecting = False
        self._batch_s = 0.0  # for how long the pending outcomes could be batched when collecting began
        self._refill_at = 0  # the executor's `refill_at` at that moment
        self._sending = False  # after a round trip, the loop looks for more to send without being woken

    # ---- calls from other parts of the worker

    def returned(self, *runs: Run) -> None:
        """Store the outcomes of *runs*, except those that are already settled or have lost their leases."""
        self._results.add(*runs)
        if not self._sending and (not self._collecting or self._ends_collecting()):
            self._wakeup.set()

    def room_made(self) -> None:
        """Request a claim, because the executor can start jobs again."""
        self._claimer.request()

    def pace_changed(self) -> None:
        """Check again whether a requested claim can be made."""
        if self._claimer.wants_jobs():
            self._wakeup.set()
        elif self.taken_calls is not None:
            self.taken_calls.publish()
        else:
            self._claimer.schedule_pacer_check()

    def request_start_recording(self) -> None:
        """Record the pending starts in the next round."""
        self._wants_record = True
        self._wakeup.set()

    async def claim_suspect(self) -> bool:
        """Claim one suspect and pass it to the executor, which runs nothing else; False if there was none."""
        if not self._claimer.is_claiming:
            return False
        self._suspect_request = asyncio.get_running_loop().create_future()
        self._wakeup.set()
        return await self._suspect_request

    def _answer_suspect_request(self, found: bool) -> None:
        request, self._suspect_request = self._suspect_request, None
        if request is not None and not request.done():
            request.set_result(found)

    def take_over(self, request: TakeOver) -> None:
        """Take over the jobs of *request* in the next round, and pass them to the executor."""
        assert self.taken_calls is not None
        self.taken_calls.pending_requests.append(request)
        self._wakeup.set()

    def cancel(self, job_id: int, token: int) -> Run | None:
        """Do what `Executor.cancel` does, also for a run that is being taken over."""
        run = self.executor.cancel(job_id, token)
        if run is None and self.taken_calls is not None:
            self.taken_calls.early_cancellations.add((job_id, token))
        return run

    def stop_claiming(self) -> None:
        """Claim no more jobs."""
        self._claimer.stop()
        self._answer_suspect_request(False)
        self._wakeup.set()

    def close(self) -> None:
        """Let `run` return once every result is stored."""
        self._closing = True
        self._wakeup.set()

    def tick(self) -> None:
        """Log the counts of suppressed lines, and retry rejected results. Call it a few times a second."""
        self._results.log_suppressed()
        self._results.count_committed()  # the loop may be waiting for the database
        self._claimer.tick()
        if self._results.retry_set_aside():
            self._wakeup.set()

    @property
    def unstored_count(self) -> int:
        """How many results wait to be stored."""
        return self._results.waiting

    def unstored_runs(self) -> set[RunKey]:
        """The runs whose results are not stored yet, including those that the database rejected."""
        return {run.key for run in self._results.all()}

    @property
    def jobs_done(self) -> int:
        """How many runs have finished since the worker started."""
        return self._results.jobs_done

    @property
    def released(self) -> int:
        """How many unstarted jobs this worker has released."""
        return self._results.released

    # ---- the loop

    async def run(self) -> None:
        """Store results and claim jobs until `close` was called and every result is stored."""
        while True:
            try:
                await self._wakeup.wait()
                self._wakeup.clear()
                while self._has_work():
                    if (remaining_s := self._batch_time_left_s()) > 0:
                        await self._collect(remaining_s)
                    else:
                        await self._try_round()
                    if self.taken_calls is not None:
                        self.taken_calls.report_ended(self._recovery.leased_runs())
                self._board.end_database_wait()  # also after a failure: the request may no longer be needed
                self._claimer.schedule_pacer_check()
                if self.taken_calls is not None:
                    self.taken_calls.report_ended(self._recovery.leased_runs())
            except asyncio.CancelledError:
                if self._closing:
                    raise
                self._recover_from_cancel()
                continue
            if self._closing:
                self._results.log_suppressed(all_=True)
                return

    def _batch_time_left_s(self) -> float:
        """Seconds left to batch outcomes before sending them. Zero if anything else has to be sent."""
        if not (self._jobs.backlog and self._claimer.is_claiming):
            return 0.0
        remaining_s = self._round_began_at + self._results.batch_interval_s - time.monotonic()
        return remaining_s if remaining_s > 0 and self._claimer.can_wait() and not self._has_urgent_work() else 0.0

    def _ends_collecting(self) -> bool:
        """Whether runs that have just returned end `_collect`. The timer and all other reasons wake it themselves."""
        if self._results.batch_interval_s < self._batch_s:
            return True
        return len(self._jobs.backlog) <= self._refill_at and self._batch_time_left_s() <= 0

    async def _collect(self, remaining_s: float) -> None:
        self._collecting, self._batch_s = True, self._results.batch_interval_s
        self._refill_at = self.executor.refill_at()
        timer = asyncio.get_running_loop().call_later(remaining_s, self._wakeup.set)
        try:
            await self._wakeup.wait()
            self._wakeup.clear()
        finally:
            self._collecting = False
            timer.cancel()

    async def _try_round(self) -> None:
        self._round_began_at = time.monotonic()
        self._board.begin_database_wait()
        self._sending = True
        try:
            await self._round()
            self._failures = 0
            self._board.end_database_wait()
        except SessionClosed:
            if self._recovery.handle_closed_session():
                # Open a new session even if the executor needs a lease to claim.
                self._recovery.must_check_session = self._claimer.is_claiming
            self._claimer.request()
        except DatabaseUnavailable as error:
            self._board.claim_fault = fault_of(error)
            # Debug level, because the parent logs the outage once for all workers.
            await self._pause(log.debug, "database.unreachable", error.reason)
        except DatabaseError as error:
            self._board.claim_fault = fault_of(error)
            await self._pause(log.warning, "database.refused", f"{error.sqlstate}: {first_line(error)}")
        finally:
            self._sending = False

    def _recover_from_cancel(self) -> None:
        """Recover after a handler has cancelled every task, including this one.

        The statement in flight may or may not have committed.
        """
        task = asyncio.current_task()
        if task is not None:
            task.uncancel()
        self._recovery.must_move_jobs = bool(self._session.id)
        self._results.mark_in_doubt(self._results.all())
        self._claimer.request()

    def _has_work(self) -> bool:
        return self._results.has_any or self._claimer.wants_jobs() or self._has_urgent_work()

    def _has_urgent_work(self) -> bool:
        # A claim whose reply was lost may have leased jobs to this worker. Only changing the session frees them.
        return (
            self._recovery.must_move_jobs
            or self._recovery.must_check_session
            or self._wants_record
            or self._results.has_results_in_doubt
            or self._suspect_request is not None
            or (self.taken_calls is not None and bool(self.taken_calls.pending_requests))
        )

    async def _round(self) -> None:
        self._results.count_committed()
        if not self._session.id:
            await self._session.open()
        elif self._recovery.must_move_jobs or (
            time.monotonic() >= self._session.lease_until() and self._recovery.at_most_once_runs()
        ):
            await self._recovery.move_to_new_session()
        while self.taken_calls is not None and self.taken_calls.pending_requests:
            await self._take_over(self.taken_calls, self.taken_calls.pending_requests.popleft())
        if self._results.needs_own_statement and (stored := await self._results.store_separately()):
            self._claimer.note_stored(stored)
        if self._floods.is_due and self._claimer.is_claiming:
            await self._floods.put_back()
            self._claimer.request()
        done = await self._results.next_ack_batch() if self._results.has_any else []
        if self._wants_record and not self._results.needs_own_statement:
            await self._record_starts(done)
            done = []
        if self._suspect_request is not None:
            self._answer_suspect_request(await self._claimer.claim_suspect(done))
        else:
            await self._claimer.claim(done, self._round_began_at)

    async def _record_starts(self, done: list[Run]) -> None:
        """Acknowledge *done* and record the pending starts. For a single job, one statement does both."""
        runs = None
        if len(done) == 1 and done[0].start_recorded:
            try:
                runs = await self._recorder.record(done[0].ack(), self._keep_level)
            except DatabaseUnavailable as error:
                self._results.mark_in_doubt(done if error.unsure else [])
                raise
            except DatabaseError as error:  # separate statements show which part the database refuses
                log.debug("database.refused", reason=first_line(error))
            else:
                self._results.acknowledged(done, _ONE_ACKNOWLEDGED)
        if runs is None:
            if done:
                await self._claimer.acknowledge(done)
            runs = await self._recorder.record(None, self._keep_level)
        self._wants_record = False
        self._claimer.note_stored(done)
        self.executor.start_recorded(runs)

    async def _take_over(self, taken: TakenCalls, request: TakeOver) -> None:
        """Move the leases of a call to this worker. After an error, the worker that has claimed them releases them."""
        sent_at, runs = time.monotonic(), request.call.runs
        jobs: list[ClaimedJob] = []
        try:
            jobs, now = await self._link.call(
                partial(
                    worker_sql.take_over,
                    schema=self._schema,
                    session=self._session.id,
                    origin=request.session,
                    runs=runs,
                )
            )
        except DatabaseUnavailable as error:
            self._recovery.must_move_jobs |= error.unsure
            raise
        finally:
            taken.report_taken(request.call, jobs)
        if jobs:
            self._counts.record_round_trip(now, claimed=None, acked=0, sent=sent_at)
            # The parent has observed its pacing.
            self.executor.take(jobs, frozenset(), sent_at, admitted=len(jobs), starts_recorded=True)
        for job_id, token in taken.early_cancellations:
            self.executor.cancel(job_id, token)
        taken.early_cancellations.clear()

    def _on_settled(self, batch: list[Run], settled: list[SettledJob]) -> None:
        self._claimer.note_stored(batch, settled)
        self._floods.settled(batch)

    async def _pause(self, log_method: Callable[..., None], event: str, reason: str) -> None:
        self._failures += 1
        self._claimer.request()
        min_pause_s, max_pause_s = _PAUSE_S
        pause = min(max_pause_s, min_pause_s * 2 ** min(self._failures, 10)) * (0.5 + jitter.random())
        metrics().errors.labels("exchange").inc()
        self._log_throttle.emit(
            log_method, event, reason=reason, unstored=self.unstored_count, retry_in_s=round(pause, 2)
        )
        await asyncio.sleep(pause)
