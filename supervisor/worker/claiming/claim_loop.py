"""A worker's claim loop, which stores the outcomes of runs and claims new jobs.

    returned runs --> results -----------+
                                         |  one round trip at a time; it acknowledges results and claims jobs
    wake, free slots --> should claim ---+--> work() --> executor.take

Results that arrive during a round trip form the next batch. While the backlog has jobs, successes and suspended
workflows are also batched for 25 ms, because storing them individually would cost more than running a short job.
Successes with a stored result are batched for 5 ms. Jobs that their own transactions have finished need only be
counted, and are batched for 100 ms.

Always true: if the reply to a claim is lost, the worker moves to a new session before it claims again. It claims
nothing while `max_unacked` results are pending. The scoreboard shows how long the worker has been waiting for the
database, and an error reply does not reset that time.

Elsewhere: pending results (result_writer.py); the lanes and marks of a claim (claim_order.py); running jobs
(executor.py); claiming past jobs that have no place here (skipping.py); moving the session (session_recovery.py).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Collection, Set
from typing import Final, Protocol

from supervisor.db.connections.link import RETRYABLE, DatabaseError, Link, first_line
from supervisor.db.queries import worker as worker_sql
from supervisor.errors import DatabaseUnavailable, SessionClosed
from supervisor.metrics import metrics
from supervisor.model.claims import ClaimedJob, Guard, Lane, Mark, SettledJob, WorkAnswer, mark_at
from supervisor.model.outcome import Outcome
from supervisor.model.transitions import JobEvent
from supervisor.runtime.clock import jitter
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings
from supervisor.wire.hand_over_messages import TakeOver
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.claiming.claim_order import LaneMarks
from supervisor.worker.claiming.session import Session
from supervisor.worker.claiming.session_recovery import SessionRecovery
from supervisor.worker.claiming.skipping import Detour, Skipping
from supervisor.worker.claiming.unknown_floods import UnknownFloods
from supervisor.worker.isolation.taken_calls import TakenCalls
from supervisor.worker.pacing import Avoided
from supervisor.worker.results.result_writer import ResultWriter, acks_of
from supervisor.worker.results.run_metrics import RunMetrics
from supervisor.worker.run import Run, RunKey

_PAUSE_S: Final = (0.05, 2.0)  # the shortest and the longest pause after a failure

log = get_logger("worker")


class JobExecutor(Protocol):
    """The part of the executor that the claim loop uses."""

    keeps_suspect: bool

    @property
    def waiting(self) -> int: ...
    def refill_at(self) -> int: ...
    def room(self) -> int: ...
    def detour(self) -> tuple[Avoided, int] | None: ...
    def limited_room(self) -> int: ...
    def free_slots(self) -> int: ...
    def guard(self, limit: int) -> Guard | None: ...
    def held_by_queue(self) -> Counter[str]: ...
    def take(self, jobs: list[ClaimedJob], limited: Set[str], claim_sent: float, size: int = 0) -> None: ...
    def expect_more(self, like: list[ClaimedJob]) -> None: ...
    def take_alone(self, job: ClaimedJob, claim_sent: float) -> None: ...
    def held(self) -> list[Run]: ...
    def forget(self, runs: list[Run]) -> None: ...


class ClaimLoop:
    """Stores results and claims jobs.

    Args:
        known: The kinds that this worker has handlers for. The collection may grow later.
        on_short: Called when a claim returns fewer jobs than requested. Receives the seconds until the next job is due
            (or None), whether any job was claimed, and whether due jobs are blocked by a queue limit.
        on_full: Called when jobs may remain for other workers: the claim was full, or skipped jobs for lack of slots.
        on_paced: Called when the worker has room only for some kinds. Receives whether it has just claimed a job.
    """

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
        self._skipping = Skipping(link, settings.schema_, marks)
        self.executor: JobExecutor | None = None
        self.taken: TakenCalls | None = None
        """Set in a worker whose jobs use the slots of another worker."""
        self._results = ResultWriter(
            link=link, session=session, settings=settings, board=board, counts=counts, on_settled=self._settled
        )
        self._recovery = SessionRecovery(session, self._results, lambda: self.executor)
        self._floods = UnknownFloods(link, marks, settings, known)
        self._event = asyncio.Event()
        self._should_claim = True
        self._claiming = True
        self._search_timer: asyncio.TimerHandle | None = None
        self._closing = False
        self._check_session = False
        self._suspect_request: asyncio.Future[bool] | None = None
        self._repeats = LogThrottle()
        self._limited: Set[str] = frozenset()  # queues with a limit, as of the last claim
        self._failures = 0
        self._sent_at = 0.0
        self._named: int | None = None  # a job to claim by id; any other reason to claim sets `_should_claim`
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
        """Request a claim, because the executor can start jobs again."""
        self._should_claim = True
        self._event.set()

    def pace_changed(self) -> None:
        """Check again whether a claim that is pending can be made."""
        if self._should_claim and self._wants_jobs():
            self._event.set()

    def wake(self, job: int | None = None) -> None:
        """Request a claim, by id if *job* is given. If the lease may have expired, also check the session."""
        if job is not None and self._named is None and self._claiming and self._has_idle_slot():
            self._named = job
        else:
            self._should_claim = True
        self._skipping.again()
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
        self._skipping.again()  # no wake comes for every job that becomes due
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
        if self.executor is None or not self.executor.waiting:
            return 0.0
        rest = self._sent_at + self._results.batch_s - time.monotonic()
        return 0.0 if rest <= 0 or self._wants_jobs() or self._urgent() else rest

    def _ends_collecting(self) -> bool:
        """Whether runs that have just returned end `_collect`. The timer and all other reasons wake it themselves."""
        if self._results.batch_s < self._batch_s:
            return True
        return self.executor is None or (self.executor.waiting <= self._refill_at and self._collect_for() <= 0)

    async def _collect(self, rest_s: float) -> None:
        self._collecting, self._batch_s = True, self._results.batch_s
        self._refill_at = 0 if self.executor is None else self.executor.refill_at()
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
                self._should_claim = True
        except DatabaseUnavailable as error:
            # Debug level, because the parent logs the outage once for all workers.
            await self._pause(log.debug, "database.unreachable", error.reason)
        except DatabaseError as error:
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
        self._should_claim = True
        self._event.set()

    def _pending(self) -> bool:
        return self._results.has_any or self._wants_jobs() or self._urgent()

    def _wants_jobs(self) -> bool:
        if self._named is not None:
            return True
        if not self._should_claim:
            return False
        return self._limit() > 0 or ((detour := self._detour()) is not None and self._skipping.is_due(detour[0]))

    def _urgent(self) -> bool:
        # A claim whose reply was lost may have leased jobs to this worker. Only changing the session frees them.
        return (
            self._recovery.must_move
            or self._check_session
            or self._results.has_doubtful
            or self._suspect_request is not None
            or (self.taken is not None and bool(self.taken.asked))
        )

    def _limit(self) -> int:
        room = self.executor.room() if self._claiming and self.executor is not None else 0
        return room if room and self._results.waiting < self._max_unacked else 0

    def _detour(self) -> tuple[Avoided, int] | None:
        if not self._claiming or self.executor is None or (detour := self.executor.detour()) is None:
            return None
        return detour if self._results.waiting < self._max_unacked else None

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
            self._should_claim = True
        done = await self._results.gather() if self._results.has_any else []
        if self._limited and done and self._detour() is not None:
            self._note_freed_permits(done)
        suspect = self._suspect_request is not None
        limit = 1 if suspect else 0 if self._only_acknowledges(done) else self._limit()
        check, self._check_session = self._check_session, False
        named, self._named = self._named, None
        if named is not None:
            alone = limit > 0 and not (done or check or suspect or self._should_claim) and self._has_idle_slot()
            if alone and await self._claim_one(named):
                return
            self._should_claim = True
        if not limit and not check and self._should_claim and await self._claim_past(done):
            return
        if not done and not check and not suspect and not (limit and self._should_claim):
            return
        if limit and not suspect:  # otherwise the claim stays pending until there is room
            self._should_claim = False
        lanes, marks, lookback_s = self._plan(suspect) if limit else ([], [], 0.0)
        if not lanes:
            limit = 0
            if suspect:
                self._answer_suspect_request(False)
            elif not done and not check:
                self._on_short(None, False, False)
            if not done and not check:
                return
        answer, sent = await self._work(done, lanes, marks, limit, lookback_s, check=check, suspect=suspect)
        if suspect and limit:
            self._claimed_suspect(answer, sent)
        elif limit:
            if self.executor is not None:
                self.executor.expect_more([] if answer.short else answer.jobs)
            self._take(answer, sent)
            if answer.short and answer.jobs and not self._results.has_unsettled:
                await asyncio.sleep(0)  # start the jobs before updating the marks, to reduce latency
            self._claimed(lanes, answer, lookback_s)
        elif self._limited and any(run.job.queue in self._limited for run in done):
            self._on_full()  # a permit is free, but this worker has no slot for the job

    async def _claim_past(self, done: list[Run]) -> bool:
        """Acknowledge *done*, and claim jobs behind those that have no place here. False if there are none."""
        if (wanted := self._detour()) is None or not self._skipping.is_due(wanted[0]):
            return False
        if (way := await self._skipping.search(*wanted)) is None or (wanted := self._detour()) is None:
            if self._detour() is not None:
                self._on_paced(False)
            return False
        limit, was_counting = min(way.limit, wanted[1]), bool(self._limited)
        answer, sent = await self._work(done, [way.lane], [way.mark], limit, 0.0, detour=way)
        # The reply speaks only of this lane's queue.
        self._take(answer._replace(limited=frozenset(self._limited - {way.lane.queue}) | answer.limited), sent)
        if answer.jobs:
            self._on_full()
        elif was_counting or not answer.blocked:  # otherwise the next claim reports what is held, and may succeed
            self._skipping.found_nothing(way.lane)
            if answer.next_s is not None and way.lane.queue in answer.limited:  # its rate limit allows more then
                self._search_again_in(answer.next_s)
        return True

    def _search_again_in(self, seconds: float) -> None:
        if self._search_timer is not None:
            self._search_timer.cancel()
        self._search_timer = asyncio.get_running_loop().call_later(max(0.0, seconds), self.wake)

    def _note_freed_permits(self, runs: list[Run]) -> None:
        """Claim again if one of *runs*, whose outcomes are being stored, holds a permit of its queue."""
        if any(run.job.queue in self._limited for run in runs):
            self._should_claim = True
            self._skipping.again()

    async def _work(
        self,
        done: list[Run],
        lanes: list[Lane],
        marks: list[Mark],
        limit: int,
        lookback_s: float,
        *,
        check: bool = False,
        suspect: bool = False,
        detour: Detour | None = None,
    ) -> tuple[WorkAnswer, float]:
        """Acknowledge *done* and claim up to *limit* jobs. Return the reply, and the time at which it was requested."""
        limited, slots, guard = limit, limit, None
        if suspect and self.executor is not None:
            slots = int(self.executor.keeps_suspect)
        elif limit and self.executor is not None:
            limited, slots, guard = self.executor.limited_room(), self.executor.free_slots(), self.executor.guard(limit)
        running: list[int] | None = None
        if self._limited and self.executor is not None:
            held = self.executor.held_by_queue()
            running = [held[lane.queue] for lane in lanes]
        backlog = self._marks.backlog(lanes) if lanes and detour is None else None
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
                    hands=limited,
                    slots=slots,
                    foreign=self._marks.foreign if detour is None else detour.skipped,
                    running=running,
                    backlog=backlog,
                    guard=guard,
                )
            )
        except DatabaseUnavailable as error:
            self._should_claim = self._should_claim or limit > 0
            self._check_session |= check
            if error.unsure:
                self._recovery.must_move |= limit > 0
                self._results.mark_unsure(done)
            raise
        except (SessionClosed, DatabaseError) as error:
            self._should_claim = self._should_claim or limit > 0
            if isinstance(error, DatabaseError) and error.sqlstate not in RETRYABLE:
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
            kept = await self._results.store_with_results()
            if self._limited:
                self._note_freed_permits(kept)

    def _only_acknowledges(self, done: list[Run]) -> bool:
        """Whether *done* is just the job that was claimed by id, and nothing else asks for a claim.

        Notifications are then arriving, so the parent will wake a worker for the next job. A job that is claimed by id
        has no keys and no permit to hand on.
        """
        asked = self._should_claim or self._named is not None
        return not asked and len(done) == 1 and done[0].job.id == self._last_named

    def _has_idle_slot(self) -> bool:
        return self.executor is not None and self.executor.free_slots() > 0 and not self._limited

    async def _claim_one(self, job_id: int) -> bool:
        """Claim the job from a wake-up by its id, without scanning its lane. Return False if that is not possible."""
        sent = time.monotonic()
        try:
            found = await self._link.call(
                lambda conn: worker_sql.claim_one(conn, self._schema, session=self._session.id, job_id=job_id)
            )
        except (DatabaseUnavailable, DatabaseError) as error:
            self._should_claim = True
            self._recovery.must_move |= isinstance(error, DatabaseUnavailable) and error.unsure
            raise
        if found is None:
            return False
        job, now = found
        self._last_named = job_id
        self._counts.answered(now, claimed=1, acked=0, sent=sent)
        if self._claiming and self.executor is not None:
            self.executor.take([job], self._limited, sent)
        else:
            self._release_claimed([job], "drain")
        await asyncio.sleep(0)  # start the job before reporting to the parent, to reduce latency
        self._on_short(None, True, False)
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
        if jobs and self.executor is not None:
            self._counts.answered(now, claimed=None, acked=0, sent=sent)
            self.executor.take(jobs, frozenset(), sent)

    def _plan(self, suspect: bool) -> tuple[list[Lane], list[Mark], float]:
        return self._marks.plan_suspects() if suspect else self._marks.plan()

    def _claimed_suspect(self, answer: WorkAnswer, sent: float) -> None:
        for job in answer.jobs:
            if self.executor is not None:
                self.executor.take_alone(job, sent)
        self._answer_suspect_request(bool(answer.jobs))

    def _take(self, answer: WorkAnswer, sent: float) -> None:
        if answer.blocked and not self._limited:
            self._should_claim = True  # the next claim reports the jobs held per queue, and may then succeed
        self._limited, self._last_named = answer.limited, 0
        if answer.jobs and self.executor is not None:
            if self._claiming:
                self.executor.take(answer.jobs, answer.limited, sent, answer.bytes)
            else:
                self._release_claimed(answer.jobs, "drain")
        if answer.unloaded:
            self._release_claimed(answer.unloaded, "size")
            for job in answer.unloaded:
                self._marks.set_back(Lane(job.queue, job.priority), mark_at(int(job.run_at * 1e6) - 1))

    def _claimed(self, lanes: list[Lane], answer: WorkAnswer, lookback_s: float) -> None:
        self._marks.learn(lanes, answer, lookback_s)
        if answer.short and not answer.unloaded:
            self._counts.found_nothing()
            self._on_short(answer.next_s, bool(answer.jobs), answer.blocked)
            if answer.left:
                self._on_full()
                # The parent now wakes only others. If a slot is still free, the next claim's report changes that.
                self._should_claim |= bool(answer.jobs) and self.executor is not None and self.executor.free_slots() > 0
        else:
            self._should_claim = True
            if self._detour() is None:
                self._on_full()
            else:
                self._on_paced(True)

    def _release_claimed(self, claimed: Collection[ClaimedJob], reason: str) -> None:
        """Release newly claimed jobs, because a drain began during the claim or their payloads did not fit."""
        for job in claimed:
            number = self._counts.queue_number(job.queue)
            run = Run(job, self._board.claim(job.id, job.token, job.kind, suspect=job.suspect, queue=number))
            run.outcome = Outcome(JobEvent.RELEASED, reason=reason)
            self.returned(run)

    def _settled(self, batch: list[Run], settled: list[SettledJob]) -> None:
        # The database sends no notification for a retry or a freed permit, so claim again. The reply to a short claim
        # says when the next job is due.
        retries = any(item.due_in_s is not None and item.due_in_s > 0 for item in settled)
        self._should_claim = self._should_claim or retries
        if self._limited:
            self._note_freed_permits(batch)
        for run in batch:
            if run.outcome is not None and run.outcome.reason == "paced":  # it keeps its position, behind the mark
                self._marks.set_back(Lane(run.job.queue, run.job.priority), mark_at(int(run.job.run_at * 1e6) - 1))
                self._should_claim = True
        self._floods.settled(batch)

    async def _pause(self, method: Callable[..., None], event: str, reason: str) -> None:
        self._failures += 1
        least, most = _PAUSE_S
        pause = min(most, least * 2 ** min(self._failures, 10)) * (0.5 + jitter.random())
        metrics().errors.labels("exchange").inc()
        self._repeats.tell(method, event, reason=reason, unstored=self.unstored, retry_in_s=round(pause, 2))
        await asyncio.sleep(pause)
