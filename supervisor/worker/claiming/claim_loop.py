"""A worker's claim loop, which stores the outcomes of runs and claims new jobs.

    returned runs --> results -----------+
                                         |  one round trip at a time; it acknowledges results and claims jobs
    wake, free slots --> plan_claim -----+--> work() --> executor.take

Results that arrive during a round trip form the next batch. While the backlog has jobs, successes and suspended
workflows are also batched for 25 ms, because storing them individually would cost more than running a short job.
Successes with a stored result are batched for 5 ms. Jobs that their own transactions have finished need only be
counted, and are batched for 100 ms.

Always true: if the reply to a claim is lost, the worker moves to a new session before it claims again. It claims
nothing while `max_unacked` results are pending. The scoreboard shows how long the worker has been waiting for the
database, and an error reply does not reset that time.

Elsewhere: what to claim (claim_plan.py), from which lanes (claim_order.py), and past held jobs (read_ahead.py); pending
results (result_writer.py); running jobs (executor.py); moving the session (session_recovery.py).
"""

import asyncio
import time
from collections.abc import Callable, Collection, Set
from typing import Final

from supervisor.db.connections.link import RETRYABLE, DatabaseError, Link, first_line
from supervisor.db.queries import worker as worker_sql
from supervisor.errors import DatabaseUnavailable, SessionClosed
from supervisor.metrics import metrics
from supervisor.model.claims import ClaimedJob, Lane, Mark, SettledJob, WorkAnswer, mark_at
from supervisor.model.outcome import Outcome
from supervisor.model.transitions import JobEvent
from supervisor.runtime.clock import jitter
from supervisor.runtime.database_faults import fault_of
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings
from supervisor.wire.hand_over_messages import Offer, TakeOver
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.claiming.claim_order import LaneMarks
from supervisor.worker.claiming.claim_plan import ClaimPlan, plan_claim
from supervisor.worker.claiming.claim_route import Route
from supervisor.worker.claiming.read_ahead import ReadAhead
from supervisor.worker.claiming.session import Session
from supervisor.worker.claiming.session_recovery import SessionRecovery
from supervisor.worker.claiming.unknown_floods import UnknownFloods
from supervisor.worker.isolation.taken_calls import TakenCalls
from supervisor.worker.results.result_writer import ResultWriter, acks_of
from supervisor.worker.results.run_metrics import RunMetrics
from supervisor.worker.run import Run, RunKey
from supervisor.worker.running.executor import Executor

_PAUSE_S: Final = (0.05, 2.0)  # the shortest and the longest pause after a failure
_NO_CLAIM: Final = ClaimPlan(0, 0, 0)
_ONE_ACKNOWLEDGED: Final = WorkAnswer([], {}, acked=1, lost=[], short=False, next_s=None, now=0.0)

log = get_logger("worker")


class ClaimLoop:
    """Stores results and claims jobs.

    Args:
        known: The kinds that this worker has handlers for. The collection may grow later.
        on_short: Called when a claim returns fewer jobs than requested. Receives the seconds until the next job is due
            (or None), whether any job was claimed, and whether due jobs are blocked by a queue limit.
        on_full: Called when jobs may remain for other workers: the claim was full, or skipped jobs for lack of slots.
        on_paced: Called when the worker has room only for some kinds. Receives whether it has just claimed a job.
    """

    executor: Executor
    """Set before `run`."""

    def __init__(
        self,
        *,
        link: Link,
        session: Session,
        marks: LaneMarks,
        settings: Settings,
        board: Scoreboard,
        counts: RunMetrics,
        known: Collection[str],
        on_short: Callable[[float | None, bool, bool], None],
        on_full: Callable[[], None],
        on_paced: Callable[[bool], None] = lambda _: None,
    ) -> None:
        self._link = link
        self._session = session
        self._marks = marks
        self._schema = settings.schema_
        self._keep = settings.keep_level
        self._max_unacked = settings.max_unacked
        self._board = board
        self._counts = counts
        self._on_short = on_short
        self._on_full = on_full
        self._on_paced = on_paced
        self._known = known
        keeps_order = settings.concurrency == settings.processes == 1
        self._ahead = ReadAhead(link, settings.schema_, marks, keeps_order=keeps_order)
        self.taken: TakenCalls | None = None
        """Set in a worker whose jobs use the slots of another worker."""
        self._results = ResultWriter(
            link=link, session=session, settings=settings, board=board, counts=counts, on_settled=self._settled
        )
        self._recovery = SessionRecovery(session, self._results, lambda: self.executor)
        self._floods = UnknownFloods(link, marks, settings, known)
        self._event = asyncio.Event()
        self._requests = 1  # counts the reasons to believe that jobs are due
        self._served = 0  # that count when the last claim was sent that took all due jobs
        self._claiming = True
        self._search_timer: asyncio.TimerHandle | None = None
        self._closing = False
        self._wants_record = False
        self._check_session = False
        self._suspect_request: asyncio.Future[bool] | None = None
        self._repeats = LogThrottle()
        self._limited: Set[str] = frozenset()  # queues with a limit, as of the last claim
        self._failures = 0
        self._sent_at = 0.0
        self._named: int | None = None  # a job to claim by id; any other reason to claim is a request
        self._last_named = 0  # the job of the last claim, if that was by id
        self._collecting = False
        self._batch_s = 0.0  # for how long the pending outcomes could be batched when collecting began
        self._refill_at = 0  # the executor's `refill_at` at that moment
        self._sending = False  # after a round trip, the loop looks for more to send without being woken

    # ---- calls from other parts of the worker

    def returned(self, *runs: Run) -> None:
        """Store the outcomes of *runs*, except those that are already settled or have lost their leases."""
        self._results.add(*runs)
        if not self._sending and (not self._collecting or self._ends_collecting()):
            self._event.set()

    def room_made(self) -> None:
        """Request a claim, because jobs may be due that the last one did not see or could not take."""
        self._requests += 1
        self._ahead.again()
        self._event.set()

    def pace_changed(self) -> None:
        """Check again whether a requested claim can be made."""
        if self._wants_jobs():
            self._event.set()
        elif self.taken is not None:
            self.taken.publish()
        elif self._requests != self._served:
            self._follow_pacing()

    def record_wanted(self) -> None:
        """Record the pending starts in the next round."""
        self._wants_record = True
        self._event.set()

    def offer_changed(self, offer: Offer) -> None:
        """Request a claim if *offer* may let jobs start that the last claim had to leave."""
        has_room = any(offer.room.get(kind, 1) or offer.coming.get(kind) for kind in self._ahead.without_room)
        if has_room or self._ahead.stalled is not None:
            self.wake()
        if not offer.room:
            self._ahead.without_room = frozenset()

    def wake(self, job: int | None = None) -> None:
        """Request a claim, by id if *job* is given. If the lease may have expired, also check the session."""
        if job is not None and self._named is None and self._claiming:
            self._named = job
        else:
            self.room_made()
        # With all slots busy, no claim may come soon to reveal a lost lease, and our jobs could be running twice.
        self._check_session |= bool(self._session.id) and time.monotonic() >= self._session.lease_until()
        self._event.set()

    async def claim_suspect(self) -> bool:
        """Claim one suspect and pass it to the executor, which runs nothing else; False if there was none."""
        if not self._claiming:
            return False
        self._suspect_request = asyncio.get_running_loop().create_future()
        self._event.set()
        return await self._suspect_request

    def _answer_suspect_request(self, found: bool) -> None:
        asked, self._suspect_request = self._suspect_request, None
        if asked is not None and not asked.done():
            asked.set_result(found)

    def take_over(self, request: TakeOver) -> None:
        """Take over the jobs of *request* in the next round, and pass them to the executor."""
        assert self.taken is not None
        self.taken.asked.append(request)
        self._event.set()

    def stop_claiming(self) -> None:
        """Claim no more jobs."""
        self._claiming, self._named = False, None
        self._answer_suspect_request(False)
        self._event.set()

    def close(self) -> None:
        """Let `run` return once every result is stored."""
        self._closing = True
        self._event.set()

    def tick(self) -> None:
        """Log the counts of suppressed lines, and retry rejected results. Call it a few times a second."""
        self._results.log_suppressed()
        self._results.count_committed()  # the loop may be waiting for the database
        self._ahead.again()  # no wake comes for every job that becomes due
        if self._results.retry_set_aside():
            self._event.set()

    @property
    def unstored(self) -> int:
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
                await self._event.wait()
                self._event.clear()
                while self._pending():
                    if (rest := self._collect_for()) > 0:
                        await self._collect(rest)
                    else:
                        await self._attempt()
                    if self.taken is not None:
                        self.taken.report_ended(self._recovery.held())
                self._board.note_answer()  # also after a failure: the request may no longer be needed
                if self._requests != self._served:
                    self._follow_pacing()
                if self.taken is not None:
                    self.taken.report_ended(self._recovery.held())
            except asyncio.CancelledError:
                if self._closing:
                    raise
                self._interrupted()
                continue
            if self._closing:
                self._results.log_suppressed(all_=True)
                return

    def _collect_for(self) -> float:
        """Seconds left to batch outcomes before sending them. Zero if anything else has to be sent."""
        if self._named is not None or self._limited or not self._claiming:
            return 0.0
        if not self.executor.jobs.backlog:
            return 0.0
        rest = self._sent_at + self._results.batch_s - time.monotonic()
        return 0.0 if rest <= 0 or self._wants_jobs() or self._urgent() else rest

    def _ends_collecting(self) -> bool:
        """Whether runs that have just returned end `_collect`. The timer and all other reasons wake it themselves."""
        if self._results.batch_s < self._batch_s:
            return True
        return len(self.executor.jobs.backlog) <= self._refill_at and self._collect_for() <= 0

    async def _collect(self, rest_s: float) -> None:
        self._collecting, self._batch_s = True, self._results.batch_s
        self._refill_at = self.executor.refill_at()
        timer = asyncio.get_running_loop().call_later(rest_s, self._event.set)
        try:
            await self._event.wait()
            self._event.clear()
        finally:
            self._collecting = False
            timer.cancel()

    async def _attempt(self) -> None:
        self._sent_at = time.monotonic()
        self._board.note_request()
        self._sending = True
        try:
            await self._round()
            self._failures = 0
            self._board.note_answer()
        except SessionClosed:
            if self._recovery.closed():
                self._check_session = self._claiming  # open a new session even if the executor needs a lease to claim
            self.room_made()
        except DatabaseUnavailable as error:
            self._board.claim_fault = fault_of(error)
            # Debug level, because the parent logs the outage once for all workers.
            await self._pause(log.debug, "database.unreachable", error.reason)
        except DatabaseError as error:
            self._board.claim_fault = fault_of(error)
            await self._pause(log.warning, "database.refused", f"{error.sqlstate}: {first_line(error)}")
        finally:
            self._sending = False

    def _interrupted(self) -> None:
        """Recover after a handler has cancelled every task, including this one.

        The statement in flight may or may not have committed.
        """
        this = asyncio.current_task()
        if this is not None:
            this.uncancel()
        self._recovery.must_move = bool(self._session.id)
        self._results.mark_unsure(self._results.all())
        self.room_made()

    def _pending(self) -> bool:
        return self._results.has_any or self._wants_jobs() or self._urgent()

    def _wants_jobs(self) -> bool:
        if self._named is not None:
            return True
        if self._requests == self._served or (plan := self.plan()) is None:
            return False
        return self._ahead.stalled is None or self._ahead.is_due(plan)

    def _urgent(self) -> bool:
        # A claim whose reply was lost may have leased jobs to this worker. Only changing the session frees them.
        return (
            self._recovery.must_move
            or self._check_session
            or self._wants_record
            or self._results.has_doubtful
            or self._suspect_request is not None
            or (self.taken is not None and bool(self.taken.asked))
        )

    def plan(self, *, only_named: bool = False, expiring: int = 0) -> ClaimPlan | None:
        """The claim that the worker could make now. `plan_claim` describes the arguments."""
        room = self.executor.room() if self._claiming else None
        if room is None or (self._results.has_any and self._results.waiting >= self._max_unacked):
            return None
        return plan_claim(room, only_named=only_named, expiring=expiring)

    def _follow_pacing(self) -> None:
        """Have the pacer observe again soon, if a claim waits for that."""
        if self._claiming and (room := self.executor.room()) is not None:
            self.executor.pacer.follow(room.pacing)

    async def _round(self) -> None:
        self._results.count_committed()
        if not self._session.id:
            await self._session.open()
        elif self._recovery.must_move or (
            time.monotonic() >= self._session.lease_until() and self._recovery.at_most_once()
        ):
            await self._recovery.move()
        while self.taken is not None and self.taken.asked:
            await self._take_over(self.taken, self.taken.asked.popleft())
        if self._results.has_special:
            await self._store_apart()
        if self._floods.is_due and self._claiming:
            await self._floods.put_back()
            self.room_made()
        done = await self._results.gather() if self._results.has_any else []
        if self._wants_record and not self._results.has_special:
            await self._record_starts(done)
            done = []
        if self._suspect_request is not None:
            await self._claim_suspect(done)
        elif not await self._claim(done) and (done or self._check_session):
            await self._work(done, _NO_CLAIM, [], [])
            if self._frees_permit(done):
                self._on_full()  # this worker may have no slot for the next job

    async def _record_starts(self, done: list[Run]) -> None:
        """Acknowledge *done* and record the pending starts. For a single job, one statement does both."""
        recorder, runs = self.executor.recorder, None
        assert recorder is not None
        if len(done) == 1 and done[0].start_recorded:
            try:
                runs = await recorder.record(done[0].ack(), self._keep)
            except DatabaseUnavailable as error:
                self._results.mark_unsure(done if error.unsure else [])
                raise
            except DatabaseError as error:  # separate statements show which part the database refuses
                log.debug("database.refused", reason=first_line(error))
            else:
                self._results.acknowledged(done, _ONE_ACKNOWLEDGED)
        if runs is None:
            if done:
                await self._work(done, _NO_CLAIM, [], [])
            runs = await recorder.record(None, self._keep)
        self._wants_record = False
        self._frees_permit(done)
        self.executor.start_recorded(runs)

    async def _claim(self, done: list[Run]) -> bool:
        """Acknowledge *done* and claim, if there is a reason and room to. Return False if neither was done."""
        named, self._named = self._named, None
        offered = self.executor.jobs.hand_overs.room
        if named is not None:
            is_all = self._requests == self._served and not (done or self._check_session or self._limited)
            lacks_room = bool(offered.offer.room and offered.left(self.executor.jobs.backlog).full)
            if (plan := self.plan(only_named=is_all and not lacks_room)) is None:
                self._on_full()
            elif plan.by_id and await self._claim_one(named, plan):
                return True
            self.room_made()
        # An acknowledgement may unblock jobs, unless it is that of a job that was claimed by id and so has no keys.
        may_unblock = len(done) > 1 or (done and done[0].job.id != self._last_named)
        if not (may_unblock or self._check_session or self._requests != self._served):
            return False
        if self.executor.paced_at > self._sent_at or (plan := self.plan()) is None:  # releases are stored first
            return False
        pacer, pacing = self.executor.pacer, plan.pacing
        if pacing is not None and (pacing.may_grow or pacer.was_holding):
            pacer.follow(pacing)
        if plan.held is None and not offered.offer.room:
            return await self._claim_in_order(done, plan, self._requests, *self._marks.plan())
        return await self._claim_past_held(done, plan)

    async def _claim_in_order(
        self,
        done: list[Run],
        plan: ClaimPlan,
        requests: int,
        lanes: list[Lane],
        marks: list[Mark],
        lookback_s: float,
        skipped: Collection[str] | None = None,
    ) -> bool:
        """Claim from all lanes. If that takes all due jobs, it has served so many *requests*."""
        was_counting = bool(self._limited)
        if not lanes:
            self._served = requests
            self._on_short(None, False, False)
            return False
        answer, sent = await self._work(done, plan, lanes, marks, lookback_s, skipped)
        took_all = answer.short and not answer.unloaded
        if self.executor.batch_kinds and (not took_all or answer.left):
            await self._take_with_full_batches(answer, sent, plan, took_all=took_all)
        else:
            self._take(answer, sent, plan, took_all=took_all)
        if answer.short and answer.jobs and not self._results.has_unsettled:
            await asyncio.sleep(0)  # start the jobs before updating the marks, to reduce latency
        self._marks.learn(lanes, answer, lookback_s, has_skipped=skipped is not None)
        if took_all:
            self._counts.found_nothing()
            self._on_short(answer.next_s, bool(answer.jobs), answer.blocked)
        if not took_all and (jobs := self.executor.jobs).slots_used < jobs.slots and self.executor.pacer.held_kinds():
            self._on_paced(True)
        elif not took_all or answer.left:
            self._on_full()
        # A limited queue may yield more once a claim reports the jobs held per queue, or has room for more permits.
        may_get_more = (answer.blocked and not was_counting) or (answer.left and 0 < len(answer.jobs) < plan.free)
        self._served = requests if took_all and not may_get_more else 0
        return True

    async def _claim_past_held(self, done: list[Run], plan: ClaimPlan) -> bool:
        """Claim while some kinds are paced, or may lack room in extra workers."""
        self._frees_permit(done)
        if not self._ahead.is_due(plan):
            return False
        requests, self._served = self._requests, 0
        offered = self.executor.jobs.hand_overs.room
        route = await self._ahead.route(plan, offered, offered.left(self.executor.jobs.backlog))
        current = self.plan(expiring=route.limit if route and route.would_expire else 0)
        if current is None or current.held != plan.held:
            return False
        if route is None:
            self._on_paced(False)
            return False
        current.limit, current.limited = min(route.limit, current.limit), min(route.limited, current.limited)
        if not route.is_complete:
            await self._claim_from_lane(done, current, route)
            return True
        lanes, marks = list(route.lanes), list(route.lanes.values())
        return await self._claim_in_order(
            done, current, requests, lanes, marks, route.lookback_s, route.skipped or None
        )

    async def _claim_from_lane(self, done: list[Run], plan: ClaimPlan, route: Route) -> None:
        [lane], was_counting = route.lanes, bool(self._limited)
        answer, sent = await self._work_in_lane(done, plan, route)
        await self._take_with_full_batches(answer, sent, plan, took_all=False)
        if answer.jobs:
            self._marks.turns.repay(lane.queue, len(answer.jobs))
            self._marks.turns.passed(route.passes, lane.queue, len(answer.jobs))
            self._on_full()
        elif was_counting or not answer.blocked:  # otherwise the next claim reports what is held, and may succeed
            self._ahead.found_nothing(lane)
            if answer.next_s is not None and lane.queue in answer.limited:  # its rate limit allows more then
                self._search_again_in(answer.next_s)

    async def _work_in_lane(self, done: list[Run], plan: ClaimPlan, route: Route) -> tuple[WorkAnswer, float]:
        [(lane, mark)] = route.lanes.items()
        answer, sent = await self._work(done, plan, [lane], [mark], skipped=route.skipped)
        # The reply speaks only of this lane's queue.
        return answer._replace(limited=frozenset(self._limited - {lane.queue}) | answer.limited), sent

    async def _take_with_full_batches(
        self, answer: WorkAnswer, sent: float, plan: ClaimPlan, *, took_all: bool
    ) -> None:
        """Take the jobs of *answer*. Before they start, claim the rest of their batches, which needs no more slots."""
        executor = self.executor
        last_jobs = {job.kind: job for job in answer.jobs if job.kind in executor.batch_kinds}
        with_slot = {job.kind for job in answer.jobs[: plan.free]}
        executor.jobs.pauses.add("filling")
        try:
            self._take(answer, sent, plan, took_all=took_all)
            for kind, last in last_jobs.items():
                missing = 0 if answer.unloaded else executor.missing_from_batch(kind)
                route = missing and await self._ahead.rest_of_batch(last, missing, frozenset(self._known) - {kind})
                if route and self._claiming:
                    rest = ClaimPlan(
                        route.limit, route.limit if kind in with_slot else 0, route.limit, fills_batch=True
                    )
                    self._take(*await self._work_in_lane([], rest, route), rest, took_all=False)
        finally:
            executor.jobs.pauses.discard("filling")
            executor.fill()

    async def _claim_suspect(self, done: list[Run]) -> None:
        plan = ClaimPlan(1, free=int(self.executor.lending.keeps_suspect), limited=1)
        lanes, marks, lookback_s = self._marks.plan_suspects()
        skipped = self.executor.jobs.hand_overs.room.offer.suspects_wait
        answer, sent = await self._work(done, plan if lanes else _NO_CLAIM, lanes, marks, lookback_s, skipped)
        for job in answer.jobs:
            self.executor.take_alone(job, sent)
        self._answer_suspect_request(bool(answer.jobs))

    def _search_again_in(self, seconds: float) -> None:
        if self._search_timer is not None:
            self._search_timer.cancel()
        self._search_timer = asyncio.get_running_loop().call_later(max(0.0, seconds), self.wake)

    def _frees_permit(self, runs: list[Run]) -> bool:
        """Request a claim if one of *runs*, whose outcomes are being stored, holds a permit of its queue."""
        if frees := bool(self._limited) and any(run.job.queue in self._limited for run in runs):
            self.room_made()
        return frees

    async def _work(
        self,
        done: list[Run],
        plan: ClaimPlan,
        lanes: list[Lane],
        marks: list[Mark],
        lookback_s: float = 0.0,
        skipped: Collection[str] | None = None,
    ) -> tuple[WorkAnswer, float]:
        """Acknowledge *done* and claim as planned. Return the reply, and the time at which it was requested."""
        limit, running = plan.limit, None
        if self._limited:
            held = self.executor.jobs.by_queue()
            running = [held[lane.queue] for lane in lanes]
        backlog = self._marks.backlog(lanes) if lanes and skipped is None else None
        check, self._check_session = self._check_session, False
        sent = time.monotonic()
        try:
            answer = await self._link.call(
                lambda conn: worker_sql.work(
                    conn,
                    self._schema,
                    session=self._session.id,
                    acks=acks_of(done),
                    keep=self._keep,
                    lanes=lanes,
                    marks=marks,
                    limit=limit,
                    lookback_s=lookback_s,
                    hands=plan.limited,
                    slots=plan.free,
                    foreign=self._marks.foreign if skipped is None else (*self._marks.foreign, *skipped),
                    running=running,
                    backlog=backlog,
                )
            )
        except DatabaseUnavailable as error:
            self._check_session |= check
            if error.unsure:
                self._recovery.must_move |= limit > 0
                self._results.mark_unsure(done)
            raise
        except DatabaseError as error:
            if error.sqlstate not in RETRYABLE:
                self._results.refused(len(done), f"{error.sqlstate}: {first_line(error)}")
            raise
        self._counts.answered(answer.now, claimed=len(answer.jobs) if limit else None, acked=len(done), sent=sent)
        if done:
            self._results.acknowledged(done, answer)
        return answer, sent

    async def _store_apart(self) -> None:
        """Store the outcomes that need statements of their own."""
        if self._results.has_doubtful:
            await self._results.resolve_doubts()
        if self._results.has_spent:
            await self._results.note_spent()
        if self._results.has_unsettled:
            await self._results.settle()
        if self._results.has_with_result:
            self._frees_permit(await self._results.store_with_results())

    async def _claim_one(self, job_id: int, plan: ClaimPlan) -> bool:
        """Claim the job from a wake-up by its id. Return False if that takes a claim that reads the lanes."""
        sent = time.monotonic()
        try:
            found = await self._link.call(
                lambda conn: worker_sql.claim_one(conn, self._schema, session=self._session.id, job_id=job_id)
            )
        except DatabaseUnavailable as error:
            self._recovery.must_move |= error.unsure
            raise
        if found is None:
            return False
        self._counts.answered(found.now, claimed=len(found.jobs), acked=0, sent=sent)
        if found.jobs:
            self._take(found, sent, plan, took_all=True)
            self._last_named = job_id
            await asyncio.sleep(0)  # start the job before reporting to the parent, to reduce latency
        else:
            self._counts.found_nothing()
        self._on_short(None, bool(found.jobs), False)
        return True

    async def _take_over(self, taken: TakenCalls, request: TakeOver) -> None:
        """Move the leases of a call to this worker. After an error, the worker that has claimed them releases them."""
        sent, runs = time.monotonic(), request.call.runs
        jobs: list[ClaimedJob] = []
        try:
            jobs, now = await self._link.call(
                lambda conn: worker_sql.take_over(
                    conn, self._schema, session=self._session.id, origin=request.session, runs=runs
                )
            )
        except DatabaseUnavailable as error:
            self._recovery.must_move |= error.unsure
            raise
        finally:
            taken.took(request.call, jobs)
        if jobs:
            self._counts.answered(now, claimed=None, acked=0, sent=sent)
            # The parent has observed its pacing.
            self.executor.take(jobs, frozenset(), sent, admitted=len(jobs), starts_recorded=True)

    def _take(self, answer: WorkAnswer, sent: float, plan: ClaimPlan, *, took_all: bool) -> None:
        self._limited, self._last_named = answer.limited, 0
        self.executor.pacer.claimed(len(answer.jobs), took_all=took_all)
        if not self._claiming:
            self._release_claimed(answer.jobs, "drain")
        elif self.executor.paced_at > self._sent_at:  # they would overtake the jobs that were released meanwhile
            self._release_claimed(answer.jobs, "paced")
        elif answer.jobs:
            self.executor.take(
                answer.jobs,
                answer.limited,
                sent,
                answer.bytes,
                plan.admitted,
                starts_recorded=answer.starts_recorded,
                fills_batch=plan.fills_batch,
            )
        if answer.unloaded:
            self._release_claimed(answer.unloaded, "size")
            for job in answer.unloaded:
                self._read_again(job)

    def _read_again(self, job: ClaimedJob) -> None:
        """A released job keeps its position, which is now behind the mark."""
        self._marks.set_back(Lane(job.queue, job.priority), mark_at(int(job.run_at * 1e6) - 1))

    def _release_claimed(self, claimed: Collection[ClaimedJob], reason: str) -> None:
        """Release newly claimed jobs that the executor does not get."""
        for job in claimed:
            number = self._counts.queue_number(job.queue)
            run = Run(job, self._board.claim(job.id, job.token, job.kind, suspect=job.suspect, queue=number))
            run.outcome = Outcome(JobEvent.RELEASED, reason=reason)
            self.returned(run)

    def _settled(self, batch: list[Run], settled: list[SettledJob]) -> None:
        # The database sends no notification for a retry or a freed permit, so claim again. The reply to a short claim
        # says when the next job is due.
        released = [run.job for run in batch if run.outcome is not None and run.outcome.reason in ("paced", "stuck")]
        for job in released:
            self._read_again(job)
        if released or any(item.due_in_s is not None and item.due_in_s > 0 for item in settled):
            self.room_made()
        self._frees_permit(batch)
        self._floods.settled(batch)

    async def _pause(self, method: Callable[..., None], event: str, reason: str) -> None:
        self._failures += 1
        self.room_made()
        least, most = _PAUSE_S
        pause = min(most, least * 2 ** min(self._failures, 10)) * (0.5 + jitter.random())
        metrics().errors.labels("exchange").inc()
        self._repeats.tell(method, event, reason=reason, unstored=self.unstored, retry_in_s=round(pause, 2))
        await asyncio.sleep(pause)
