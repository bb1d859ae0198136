"""A worker's executor, which starts claimed jobs in free slots and tracks each run until it finishes.

    claim loop --take--> backlog --start--> running --returned--> claim loop
                            |
                            |--handed over--> extra worker   a suspect, a quarantined kind, or `isolated=True`
                            '--released--> claim loop        draining, stuck, paced, or a suspect is about to run alone

Runs that end in the same turn of the event loop are finished as a group, so short jobs share the cost of checking the
working directory, notifying the claim loop and refilling the slots.

Always true:

* A job leaves the backlog once: it is started, handed over or released.
* No job starts once the worker's lease may have expired, or after the parent has withdrawn the job because the event
  loop was blocked.
* Jobs start in the order of the backlog. If pacing holds one, all of them wait or all are released, so none overtakes.
* A job that must not run twice starts only after the database has recorded its start (start_recorder.py).
* The jobs in one call of a batch handler share a slot, but each has its own `Run`.
* The handler is not called if the job's start deadline has passed or its dependency is unavailable (features/needs/).
* If a job cannot start for lack of threads or memory, it is released without a charge, and starts pause briefly.

Elsewhere: the jobs and slots (worker_jobs.py); calling handlers (handler_calls.py); jobs that run in extra workers
(isolation/lending.py); what to claim (state/claim_plan.py); storing outcomes (results/result_writer.py).
"""

import asyncio
import math
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Set
from functools import partial
from itertools import islice
from typing import Protocol

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.metrics import metrics
from supervisor.core.model import thread_calls
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.finders import find_handler, unknown_kind
from supervisor.core.model.handler import Handler
from supervisor.core.model.job_timeout import effective_timeout
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.service.wire.worker_config import Role
from supervisor.service.worker.common import WorkerCommon
from supervisor.service.worker.frameworks import ORM_MODULE, frameworks
from supervisor.service.worker.isolation.lending import SlotLending
from supervisor.service.worker.pacing.pacer import Pacer
from supervisor.service.worker.running.handler_calls import HandlerCalls, JobWithdrawn
from supervisor.service.worker.running.main_thread import MainThread, needs_main_thread
from supervisor.service.worker.running.start_recorder import StartRecorder
from supervisor.service.worker.running.threads import NoThread
from supervisor.service.worker.services.features import KnownNeeds
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.state.claim_plan import WorkerRoom
from supervisor.service.worker.state.claim_size import Capacity, prefetch_of
from supervisor.service.worker.state.hand_overs import HandOvers
from supervisor.service.worker.state.recycling import WorkerLimits
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import PauseReason, ReleaseReason, WorkerJobs

_LEASE_RECHECK_S = 0.05
_STARVED_FOR_S = 0.5

log = get_logger("worker")


class Sink(Protocol):
    """Receives finished runs."""

    def returned(self, *runs: Run) -> None:
        """Called when *runs* have finished and their outcomes are set."""

    def room_made(self) -> None:
        """Called when the executor can start jobs again."""

    def request_start_recording(self) -> None:
        """Called when the recorder has pending starts."""

    def pace_changed(self) -> None:
        """Called when a claim that had to wait may have become possible."""


def _find_handler(kind: str, payload: str) -> Handler[...]:
    """The handler of a *kind* that is not registered yet. Raises UnknownKind."""
    handler = find_handler(kind)
    if handler is None:
        metrics().unknown_kinds.inc()
        raise unknown_kind(kind, payload)
    return handler


class Executor:
    """Runs a worker's jobs in a limited number of slots.

    Args:
        recorder: Records the starts of jobs that must not run twice.
        limits: The limits after which this worker is recycled; None if there are none.
        hand_overs: Passes jobs to extra workers; None if this worker runs all of its jobs itself.
        main_thread: Runs the handlers that need the main thread.
    """

    def __init__(
        self,
        common: WorkerCommon,
        shared: SharedServices,
        sink: Sink,
        *,
        needs: KnownNeeds,
        recorder: StartRecorder | None = None,
        limits: WorkerLimits | None = None,
        hand_overs: HandOvers | None = None,
        main_thread: MainThread | None = None,
    ) -> None:
        settings, handlers, board = common.settings, common.handlers, common.board
        # The parent limits the jobs of an extra worker.
        slots = settings.concurrency if common.role is Role.REGULAR else settings.most_slots
        prefetch = prefetch_of(settings.prefetch, handlers.values())
        paces = settings.pacing and not common.role.runs_alone
        self._board = board
        self._counts = common.counts
        self._handlers = handlers
        self._sink = sink
        self._session = common.session
        self._lease_until: Callable[[], float] = common.session.lease_until
        self._needs = needs
        self._recorder = recorder
        self._recorded_kinds = frozenset[str]() if recorder is None else recorder.kinds
        self._limits = limits
        self._needs_main = None if main_thread is None else partial(needs_main_thread, settings)
        self._keeps_order = slots == settings.processes == 1
        self._prefetch_is_set = bool(prefetch)
        self._capacity = Capacity(slots, prefetch)
        self._capacity.keeps_min_backlog = main_thread is None
        self._limited_queues: Set[str] = frozenset()  # queues with a limit, as of the last claim
        self.batch_handlers: Mapping[str, Handler[...]] = {
            kind: handler for kind, handler in handlers.items() if handler.batch is not None
        }
        self.batch_kinds = frozenset(self.batch_handlers)
        self._slot_freed = asyncio.Event()
        self._lease_timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._log_throttle = LogThrottle(5.0)
        self._hand_overs = hand_overs or HandOvers()
        self._asked_slots = self._default_slots = self._default_slots_allowed = slots
        self.jobs = jobs = WorkerJobs(slots, self._hand_overs, main_thread_mode=main_thread is not None)
        self.running = jobs.running
        if self._recorded_kinds:  # they are prefetched only once they are known to be short
            self._capacity.slots = jobs.slots
            self._capacity.expect_long_jobs()
        self.lending = SlotLending(jobs, board, self._capacity, release=self.release, slot_freed=self._room_made)
        self.calls = HandlerCalls(
            jobs,
            board,
            common.counts,
            shared,
            kill_after_s=settings.kill_after_s,
            main_thread=main_thread,
            finish=self._finish_ended,
            starved=self._starved,
        )
        self._ends, self._threads = self.calls.ends, self.calls.threads
        pools = shared.transactions.pools if paces else None
        self.pacer = Pacer(
            jobs,
            is_on=paces,
            exempt=self.batch_kinds,
            claims_in_full=bool(prefetch or self.batch_kinds),
            pools=pools if isinstance(pools, HandlerPools) else None,
            on_observed=self._check_again,
        )

    def active_runs(self) -> list[Run]:
        """The running jobs that are worth waiting for: all except the stuck ones (call_ends.py)."""
        return [run for key, run in self.running.items() if key not in self._ends.stuck]

    def set_slots(self, slots: int) -> None:
        """Change the number of slots. Running jobs are not affected."""
        self._asked_slots = slots
        self.jobs.concurrency = self._default_slots_allowed if slots == self._default_slots else slots
        self._room_made()

    def limit_default_slots(self, slots: int) -> None:
        """Use only *slots* of those in the settings. A number that an operator sets is not limited."""
        self._default_slots_allowed = slots
        self.set_slots(self._asked_slots)

    def tick(self) -> None:
        """Do periodic housekeeping. Called four times a second."""
        self._capacity.slots = self.jobs.slots
        self.pacer.observe()
        if self.jobs.backlog and self.jobs.slots_used >= self.jobs.slots:
            self._release_stuck()
        self._capacity.tick()
        if ORM_MODULE in sys.modules:
            frameworks.tick(self.running.values(), self.calls.timeouts.with_overdue_steps())
        self._check_again()

    def _room_made(self) -> None:
        self._slot_freed.set()
        self.fill_slots()
        self._sink.room_made()

    def _check_again(self) -> None:
        self.fill_slots()
        self._sink.pace_changed()

    async def wait_while(self, is_busy: Callable[[], bool]) -> None:
        """While starts are paused, wait until enough jobs have ended for *is_busy* to return false."""
        while is_busy():
            self._slot_freed.clear()
            await self._slot_freed.wait()

    # ---- claimed jobs

    def room(self) -> WorkerRoom | None:
        """Describe the room for more jobs. None if starts are paused, or the backlog is not low yet."""
        jobs, capacity = self.jobs, self._capacity
        capacity.slots, used, waiting = jobs.slots, jobs.slots_used, len(jobs.backlog)
        on_board = len(jobs.all()) - waiting if self._hand_overs.lent_slots else len(self.running)
        if jobs.pause_reasons or not (count := capacity.room(used, waiting, on_board)):
            return None
        if self._recorded_kinds and time.monotonic() >= self._lease_until():  # a claim might record a start in vain
            return None
        pacing = self.pacer.allowance(free := capacity.startable_now(used, waiting))
        limited = free  # the reply names any limited queue, even if the claim takes none of its jobs
        if self._limited_queues:
            limited = capacity.room_for_limited_queues(
                used, sum(run.job.queue in self._limited_queues for run in jobs.backlog)
            )
        starts_left = sys.maxsize if self._limits is None else self._limits.starts_left - waiting
        return WorkerRoom(
            count, free, limited, starts_left, pacing, keeps_order=self._keeps_order, per_slot=capacity.per_slot
        )

    def room_for_batches(self) -> int:
        """How many more jobs may be claimed to fill the batches in the backlog."""
        jobs = self.jobs
        starts_left = sys.maxsize if self._limits is None else self._limits.starts_left - len(jobs.backlog)
        return max(0, min(starts_left, self._capacity.room_for_batches(len(jobs.all()))))

    def refill_at(self) -> int:
        """The backlog size above which there is no `room`."""
        return self._capacity.refill_at()

    def take(
        self,
        jobs: list[ClaimedJob],
        limited: Set[str] = frozenset(),
        claim_sent: float = math.inf,
        size: int = 0,
        admitted: int = 0,
        *,
        starts_recorded: bool = False,
        fills_batch: bool = False,
    ) -> None:
        """Add newly claimed *jobs* to the backlog, and start as many as there are free slots.

        Args:
            limited: The queues with a limit. Their jobs start first.
            claim_sent: The monotonic time at which the claim was sent. The parent may have withdrawn the jobs before
                this worker read the reply.
            size: The total size of the large payloads, in bytes.
            admitted: How many of the first jobs pacing has already allowed to start.
            fills_batch: Whether the jobs were chosen by their kind, and so say nothing about the next claim.
            starts_recorded: Whether the claim has told the database that the jobs start.
        """
        self._capacity.record_payload_sizes(len(jobs), size)
        self._limited_queues = limited
        runs = list(map(Run, jobs, self._board.claim_all(jobs, self._counts.queue_numbers), strict=True))
        if self.batch_kinds and runs and not fills_batch:
            self._learn_batches(runs)
        if claim_sent < self._board.claims_withdrawn_before:
            self.release(runs, "withdrawn")
            return
        for run in runs[:admitted]:
            run.is_admitted_by_pacing = True
        for run in runs if starts_recorded else ():
            if run.job.kind in self._recorded_kinds:
                run.start_recorded, run.start_record_wait_s = True, time.monotonic() - claim_sent
        if admitted > 1 and self.pacer.interpreter.is_busy:
            admitted_handlers = filter(None, (self._handlers.get(job.kind) for job in jobs[:admitted]))
            self._threads.prepare(sum(not (handler.is_async or handler.batch) for handler in admitted_handlers))
        if limited:
            self._put_first([run for run in runs if run.job.queue in limited])
            runs = [run for run in runs if run.job.queue not in limited]
        self.jobs.backlog.extend(runs)
        if (pauses := self.jobs.pause_reasons) and (pauses := pauses & {"drain", "retiring", "emptying"}):
            # The claim was sent just before.
            self.release(self.jobs.pop_waiting(), "isolation" if pauses == {"emptying"} else "drain")
        self.fill_slots()

    def _put_first(self, runs: list[Run]) -> None:
        """Add *runs*, which hold permits of limited queues, to the front of the backlog."""
        jobs = self.jobs
        if self.batch_kinds:  # the items of a batch keep their order
            batches = {(run.job.queue, run.job.kind) for run in runs if run.job.kind in self.batch_kinds}
            runs = jobs.pop_waiting(lambda run: (run.job.queue, run.job.kind) in batches) + runs
        if self._recorder is not None and (pending := self._recorder.pending):  # these have their slots already
            runs = jobs.pop_waiting(pending.__contains__) + runs
        jobs.backlog.extendleft(reversed(runs))

    def _learn_batches(self, runs: list[Run]) -> None:
        """Estimate from the *runs* of a claim how many jobs of the next one will share a slot."""
        handlers, kinds = self.batch_handlers, {run.job.kind for run in runs}
        keys = [(kind, run.batch_key(handlers[kind])) for run in runs if (kind := run.job.kind) in handlers]
        keyed_kinds = {kind for kind, key in keys if key or handlers[kind].batch_by}
        self.jobs.hand_overs.room.note_keyed_kinds(keyed_kinds)
        max_batch = min((handlers[kind].batch or 1) if kind in handlers else 1 for kind in kinds)
        if keyed_kinds and max_batch > 1:
            stay_small = kinds <= self.jobs.small_batch_kinds
            self._capacity.learn_keyed_batches(max_batch, keys, stay_small=stay_small)
        else:
            self._capacity.learn_batches(max_batch, len(runs), self.jobs.slots_used)

    def take_suspect(self, job: ClaimedJob, claim_sent: float = math.inf) -> None:
        """Start a newly claimed suspect in the reserved slot, or hand it over."""
        queue_number = self._counts.queue_numbers[job.queue]
        run = Run(job, self._board.claim(job.id, job.token, job.kind, suspect=True, queue=queue_number))
        if claim_sent < self._board.claims_withdrawn_before:
            self.release([run], "withdrawn")
        elif self.jobs.pause_reasons not in ({"reserving"}, {"emptying"}) or time.monotonic() >= self._lease_until():
            self.release([run], "isolation")
        else:
            run.is_admitted_by_pacing = run.start_recorded = True  # a suspect always counts as started
            self._start(run, time.monotonic())
            if self._ends.new_tasks:
                self._ends.watch_new_tasks()

    # ---- starting

    def fill_slots(self) -> None:
        """Start jobs from the backlog while slots are free."""
        jobs, is_refused = self.jobs, False
        if not jobs.backlog or "completing_batch" in jobs.pause_reasons:
            # Admitted jobs must not be taken for held ones meanwhile.
            return
        lease_until = self._lease_until()
        while jobs.backlog and jobs.calls < jobs.concurrency and jobs.in_main_thread is None and not jobs.pause_reasons:
            now = time.monotonic()
            if now >= lease_until:
                # The lease may have expired, so start nothing until the parent has renewed it.
                if self._lease_timer is None:
                    self._lease_timer = self._loop.call_later(_LEASE_RECHECK_S, self._check_lease)
                break
            run = jobs.backlog[0]
            if run.job.kind in self._recorded_kinds and self._needs_record(run):
                self._record_starts()
                break
            is_refused = not self._start(jobs.backlog.popleft(), now)
            if is_refused:
                jobs.backlog.appendleft(run)
                break
        if jobs.backlog and (self.pacer.interpreter.recent_jobs or self.pacer.connections.limits):
            self._release_paced(is_refused=is_refused)
        if self._ends.new_tasks:
            self._ends.watch_new_tasks()

    def _needs_record(self, run: Run) -> bool:
        """Whether the start of *run* has yet to be recorded. An isolated job gets its record when it is taken over."""
        if run.start_recorded or run.job.kind not in self._recorded_kinds:
            return False
        return self._hand_overs.role_for(run, self._handlers[run.job.kind], alone=True) is None

    def _record_starts(self) -> None:
        """Record the starts of the waiting jobs for which slots are free."""
        if (
            self._recorder is None
            or self._recorder.pending
            or self.jobs.pause_reasons
            or self.jobs.in_main_thread is not None
        ):
            return
        runs = []
        for run in islice(self.jobs.backlog, max(0, self.jobs.concurrency - self.jobs.calls)):
            if self._needs_record(run):
                runs.append(run)
            handler = self._handlers.get(run.job.kind)
            if handler is None or (self._needs_main is not None and self._needs_main(handler)):
                break  # it may keep the next ones from starting
        if runs:
            self._recorder.pending = runs
            self._sink.request_start_recording()

    def start_recorded(self, runs: list[Run]) -> None:
        """Start those of *runs* whose records the database has confirmed, and release the others."""
        confirmed = [run for run in runs if run.start_recorded]
        if refused := [run for run in runs if not run.start_recorded]:
            self.release(self.jobs.pop_waiting(refused.__contains__), "withdrawn")
        self.fill_slots()
        if confirmed and not confirmed[-1].started:  # they must not wait, because they count as started now
            self.release(self.jobs.pop_waiting(confirmed.__contains__), "stuck")

    def _check_lease(self) -> None:
        self._lease_timer = None
        self.fill_slots()

    def _start(self, run: Run, now: float) -> bool:
        """Start *run*, hand it over, or set the outcome that prevents its start. False if pacing holds it."""
        job, jobs, pacer = run.job, self.jobs, self.pacer
        try:
            if job.kind in self._handlers:
                handler = self._handlers[job.kind]
            else:
                handler = _find_handler(job.kind, job.payload)  # this may take long, because it imports modules
                now = time.monotonic()
            if (job.timeout_s == 0 or self._needs.recently_unavailable) and self._is_prevented(run, handler):
                return True
            in_main_thread = self._needs_main is not None and self._needs_main(handler)
            may_hand_over = handler.isolated or job.suspect or self._hand_overs.quarantined
            if may_hand_over and self.lending.hand_over(run, handler, in_main_thread=in_main_thread):
                return True
            if not handler.is_async:
                self._threads.reserve()
            is_paced = job.kind not in pacer.interpreter.light or job.kind in pacer.connections.limits
            if is_paced and pacer.is_on and not pacer.admits(run, now):
                return False
            timeout = handler.timeout
            if job.timeout_s is not None:
                timeout = effective_timeout(job.timeout_s, handler, job.headers)
            run.started = self._capacity.last_activity_at = now
            self.calls.begin(run, handler, timeout, run)
            jobs.main_thread_mode, jobs.in_main_thread = in_main_thread, run.key if in_main_thread else None
            if self._limits is not None:
                self._limits.started(handler)
            if handler.batch is not None:
                self._fill_batch(run, handler, timeout)
            self.calls.call(run, handler)
        except Exception as error:  # only this job fails
            self._not_started(run, error)
        return True

    def _is_prevented(self, run: Run, handler: Handler[...]) -> bool:
        """End *run* if its start deadline has passed or a dependency is unavailable. Return whether it was ended."""
        if run.job.timeout_s == 0:
            self._end(run, Outcome.expired())
        elif (name := self._needs.blocking_need(run.job, handler)) is not None:
            self._end(run, Outcome.held(name))
        return run.outcome is not None

    def _fill_batch(self, run: Run, handler: Handler[...], timeout: float | None) -> None:
        """Add waiting jobs with the same kind, timeout and batch key to the batch that *run* begins."""
        run.batch_runs = batch = [run]
        skipped: list[Run] = []
        max_batch = 1 if run.job.suspect else handler.batch or 1
        while self.jobs.backlog and len(batch) < max_batch and "starved" not in self.jobs.pause_reasons:
            member = self.jobs.backlog.popleft()
            if not member.fits_batch_of(run, handler):
                skipped.append(member)
                continue
            try:
                if self._needs.recently_unavailable and self._is_prevented(member, handler):
                    continue
                member.started, member.batch_runs = time.monotonic(), batch
                self.calls.begin(member, handler, timeout, run)
            except Exception as error:
                self.calls.leave_slot(member)
                member.batch_runs = None
                self._not_started(member, error)
            else:
                batch.append(member)
                if self._limits is not None:
                    self._limits.started(handler)
        self.jobs.backlog.extendleft(reversed(skipped))

    def _not_started(self, run: Run, error: Exception) -> None:
        """Set the outcome of a run that *error* prevented from starting."""
        if isinstance(error, JobWithdrawn):
            self.release(self._undo_start(run), "withdrawn")
        elif isinstance(error, NoThread | MemoryError):
            self._starved(run, error)
        else:
            for member in self._undo_start(run):
                member.ended = time.monotonic()
                self._end(member, Outcome.from_exception(error))

    def _undo_start(self, run: Run) -> list[Run]:
        self.pacer.forget(run)
        for member in (batch := run.batch_runs or [run]):
            self.calls.leave_slot(member)
        return batch

    def _starved(self, run: Run, error: BaseException) -> None:
        """Release *run* and the backlog without a charge for lack of threads or memory, and briefly pause starts.

        Other workers may have room for these jobs.
        """
        if run.task is not None:
            run.task.cancel()  # the task has not started yet
        if "starved" not in self.jobs.pause_reasons:
            self._loop.call_later(_STARVED_FOR_S, self._resume_starting)
            self.jobs.pause_reasons.add("starved")
        self.release([*self._undo_start(run), *self.jobs.pop_waiting()], "starved")
        metrics().errors.labels("start").inc()
        self._log_throttle.emit(
            log.error,
            "job.not_started",
            reason=repr(error),
            kind=run.job.kind,
            running=len(self.running),
            did="released this job and the waiting jobs without using an attempt, and briefly paused starting jobs",
            remedy="the process has reached a limit of memory or threads: raise it, or lower SUPERVISOR_CONCURRENCY",
        )

    def _resume_starting(self) -> None:
        self.jobs.pause_reasons.discard("starved")
        self._room_made()

    # ---- the end of a run

    def _finish_ended(self) -> None:
        """Free the slots of the runs whose calls have returned, hand the runs to the sink, and start further jobs."""
        ends = self._ends
        if not ends.ended:
            return
        ended, ends.ended = ends.ended, []
        finished: list[Run] = []
        try:
            self.pacer.ended(ended)
        except MemoryError:  # the measurement is lost, but the runs must still be finished
            self.pacer.forget_all()
        for run in ended:
            try:
                if run.programs is not None and ends.waits_for_subprocesses(run, run.programs):
                    continue
                if not (thread_calls.unfinished and ends.waits_for_threads(run)):
                    self._finish(run, finished)
            except Exception as error:  # the other runs of the group must still be finished
                self._loop.call_exception_handler({"message": "a job could not be finished", "exception": error})
        if not finished:
            return
        if self.jobs.pause_reasons:
            self._slot_freed.set()
        self.calls.directory.runs_ended(finished, self.running.values())
        self._sink.returned(*finished)
        if self._limits is not None:
            for run in finished:
                self._limits.ended(run, len(self.running))
        self.fill_slots()

    def _finish(self, first: Run, finished: list[Run]) -> None:
        """Free the slot of the call that *first* began, and add the call's runs to *finished*."""
        first.task = None
        runs, took_s = first.batch_runs, first.ended - first.started
        if runs is not None:
            took_s /= len(runs)
        for run in runs or (first,):
            self.calls.leave_slot(run)
            finished.append(run)
            if self._needs.recently_unavailable or (run.outcome is not None and run.outcome.need):
                self._needs.record_outcome(run)
        self._capacity.records_starts = first.start_recorded
        self._capacity.ended(took_s + first.start_record_wait_s, first.ended)

    def _end(self, run: Run, outcome: Outcome) -> None:
        """Finish a run whose handler was never called."""
        run.outcome = outcome
        self._ends.note_end(run, outcome)
        if outcome.event != JobEvent.RELEASED:
            self.pacer.ended([run])
        self._sink.returned(run)

    # ---- releasing and stopping

    def release(self, runs: Iterable[Run], reason: ReleaseReason) -> None:
        """Queue *runs* again, whose handlers were never called."""
        for run in runs:
            run.started = 0.0
            self._end(run, Outcome(JobEvent.RELEASED, reason=reason))

    def _release_paced(self, *, is_refused: bool) -> None:
        """Release the backlog if it has a job that pacing leaves to other workers, or a job that must not wait."""
        if not is_refused and (self._prefetch_is_set or self._keeps_order):
            return
        kinds = frozenset() if (held := self.pacer.held_kinds()) is None else held.kinds
        if is_refused:
            kinds |= {run.job.kind for run in self.jobs.backlog if run.start_recorded}
        if kinds and any(run.job.kind in kinds for run in self.jobs.backlog):
            self.jobs.backlog_released_at, self.pacer.has_released = time.monotonic(), True
            self.release(self.jobs.pop_waiting(), "paced")
        else:
            self.pacer.schedule_observation()

    def _release_stuck(self) -> None:
        """Release jobs that would wait too long for a slot, because other workers may have free ones."""
        backlog, meter = self.jobs.backlog, self.pacer.meter
        keep_count = self._capacity.backlog_to_keep(len(backlog))
        has_stopped = self.pacer.is_on and not self._keeps_order and self._capacity.is_stalled()
        if has_stopped and not meter.is_any_runnable([*self.running.values()]):  # or else the machine may only be busy
            self._capacity.expect_long_jobs()
            self._board.note_no_slot()  # the parent may not have seen these jobs wait
            keep_count = 0
        kinds = [run.job.kind for run in backlog] if self.batch_kinds else []
        if self.batch_kinds.intersection(kinds[:keep_count], kinds[keep_count:]):
            # The rest would start as a partial batch.
            keep_count = 0
        self.release([backlog.pop() for _ in range(len(backlog) - keep_count)], "stuck")

    def release_queue(self, queue: str) -> None:
        """Release the waiting jobs of *queue*, which was paused."""
        self.release(self._withdraw(lambda run: run.job.queue == queue), "paused")

    def _withdraw(self, predicate: Callable[[Run], bool]) -> list[Run]:
        return [*self._hand_overs.withdraw(predicate), *self.jobs.pop_waiting(predicate)]

    def cancel(self, job_id: int, token: int) -> Run | None:
        """Ask a run to stop, or release it if it has not started.

        Return the run, or None if this worker does not hold it or has already asked it to stop.
        """
        run = self.running.get((job_id, token))
        if run is not None:
            return run if run.stop("cancel") else None
        self.release(waiting := self.jobs.pop_waiting(lambda run: run.key == (job_id, token)), "cancel")
        return waiting[0] if waiting else None

    def stop_starting(self, reason: PauseReason = "drain") -> None:
        """Start no more jobs, and release the waiting ones."""
        self.jobs.pause_reasons.add(reason)
        self.release(self._withdraw(lambda _: True), "drain")

    def forget(self, runs: list[Run]) -> None:
        """Handle *runs* whose leases are lost: drop the waiting ones and stop the running ones.

        At-most-once tasks continue, because no other run can overlap with them.
        """
        for run in runs:
            run.lost = True
            if not run.started:
                self._board.free(run.entry)
            elif not run.at_most_once:
                run.stop("lease")
        self._withdraw(set(runs).__contains__)

    def interrupt(self, *, recycled: bool = False) -> None:
        """Ask all running jobs to stop at the drain deadline. *recycled* means that only this worker is stopping."""
        for run in list(self.running.values()):
            run.stop("recycle" if recycled else "drain")

    def fence(self) -> None:
        """If the lease is about to expire, ask running jobs to stop, and start none until it is renewed.

        At-most-once tasks continue.
        """
        ends_at = self._session.lease_until()
        if not self._session.is_expiring():
            return  # the parent does not know that this worker has opened a new session
        self._lease_until = lambda: until if (until := self._session.lease_until()) > ends_at else 0.0
        for run in list(self.running.values()):
            if not run.at_most_once:
                run.stop("drain")
