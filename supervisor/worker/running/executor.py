"""A worker's executor, which starts claimed jobs in free slots and tracks each run until it finishes.

    claim loop --take--> backlog --start--> running --returned--> claim loop
                            |
                            |--handed over--> extra worker   a suspect, a quarantined kind, or `isolated=True`
                            '--released--> claim loop        draining, stuck, or a suspect is about to run alone

Async handlers run on the event loop. Synchronous handlers run in threads, one per running job.

Runs that end in the same turn of the event loop are finished as a group, so short jobs share the cost of checking the
working directory, notifying the claim loop and refilling the slots.

Always true:

* A job leaves the backlog once: it is started, handed over or released.
* No job starts once the worker's lease may have expired, or after the parent has withdrawn the job because the event
  loop was blocked.
* A suspect runs alone.
* A job starts only if it can make progress here (pacing.py).
* The jobs in one call of a batch handler share a slot, but each has its own `Run`.
* The handler is not called if the job's start deadline has passed or its dependency is unavailable (features/needs/).
* Any exception from a handler, including SystemExit, becomes the job's outcome.
* The start and the end of a run are written to the scoreboard before anything else happens.
* If a job cannot start for lack of threads or memory, it is released without a charge, and starts pause briefly.
* Each run has its own context variables, which other runs and the worker cannot see.

Elsewhere: how many jobs to claim (holdings.py); calling handlers (invoke.py); noticing that a call has ended
(call_ends.py); storing results (result_writer.py); the methods of `Job` (job_services.py); killing a worker whose
handler ignores its timeout (parent/workers/timeout_watchdog.py).
"""

import asyncio
import contextvars
import math
import time
from collections import deque
from collections.abc import Callable, Container, Mapping, Set
from functools import partial
from typing import Protocol

from supervisor.db.connections.handler_pools import HandlerPools
from supervisor.errors import UnknownKind
from supervisor.metrics import metrics
from supervisor.model.bottleneck import Bottleneck
from supervisor.model.claims import ClaimedJob
from supervisor.model.finders import find
from supervisor.model.handler import Handler
from supervisor.model.outcome import Outcome
from supervisor.model.progress_timeout import PROGRESS_HEADER, progress_timeout_of
from supervisor.model.transitions import JobEvent
from supervisor.patches.stacks import MarkedCopies
from supervisor.runtime.clock import to_ns
from supervisor.runtime.log import LogThrottle, enabled, get_logger
from supervisor.wire.hand_over_messages import CallKey, HandlerCall
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker import pacing
from supervisor.worker.claiming.holdings import Holdings
from supervisor.worker.claiming.prefetch_guard import PrefetchGuard
from supervisor.worker.features import KnownNeeds
from supervisor.worker.frameworks import IDLE_S, give_back_connections, give_back_pooled_connections
from supervisor.worker.hooks import HandlerThread, in_thread
from supervisor.worker.interpreter_use import this_thread
from supervisor.worker.isolation.hand_overs import HandOvers, call_of
from supervisor.worker.late_starts import LATE_ON_LOOP_S, LATE_S, TURNED_BACK, LateStarts
from supervisor.worker.leftovers import context
from supervisor.worker.leftovers.directory import Directory
from supervisor.worker.pacer import Pacer
from supervisor.worker.recycling import WorkerLimits
from supervisor.worker.results.run_metrics import RunMetrics
from supervisor.worker.run import Run
from supervisor.worker.running.batch_call import call_together
from supervisor.worker.running.call_ends import CallEnds
from supervisor.worker.running.invoke import Invoker
from supervisor.worker.running.threads import NoThread, Threads
from supervisor.worker.shared_services import SharedServices

_LEASE_RECHECK_S = 0.05
_CUT_FOR_S = 1.5
_STARVED_FOR_S = 0.5

log = get_logger("worker")


class Sink(Protocol):
    """Receives finished runs."""

    def returned(self, *runs: Run) -> None:
        """Called when *runs* have finished and their outcomes are set."""

    def room_made(self) -> None:
        """Called when the executor can start jobs again."""

    def pace_changed(self) -> None:
        """Called when a claim that had to wait may have become possible."""


class _Withdrawn(Exception):
    """The parent has withdrawn the job, and another worker may have it."""


class _Expired(Exception):
    """The job's start deadline has passed."""


class _Held(Exception):
    """The job's dependency is unavailable."""


class _NoPlace(Exception):
    """The job could not make progress here now."""


def _found(kind: str) -> Handler[...]:
    """The handler of a *kind* that is not registered yet. Raises UnknownKind."""
    handler = find(kind)
    if handler is None:
        metrics().unknown_kinds.inc()
        raise UnknownKind(kind)
    return handler


def _same_call(first: Run, other: Run, handler: Handler[...]) -> bool:
    """Whether *other* may join the batch that *first* begins."""
    alike = other.job.kind == first.job.kind and other.job.timeout_s == first.job.timeout_s
    return alike and other.batch_key(handler) == first.batch_key(handler)


def _run_plain(call: Callable[[Run, Handler[...]], None], run: Run, handler: Handler[...], late: LateStarts) -> None:
    run.thread_s, run.thread = time.thread_time(), this_thread.id
    if not (run.unchecked and time.monotonic() - run.started > LATE_S and late.turn_back(run, on_loop=False)):
        call(run, handler)
        late.returned_at[run.job.kind] = run.ended


class Executor(Holdings):
    """Runs a worker's jobs in a limited number of slots.

    Args:
        slots: The maximum number of concurrent jobs.
        prefetch: How many more jobs may wait in the backlog. None derives it from recent run times.
        lease_until: Returns the monotonic time until which this worker certainly holds its leases.
        kill_after_s: The time from a job's timeout until this process is killed. A handler can override it.
        guard: Knows the kinds that must not wait in the backlog; None if there are none.
        limits: The limits after which this worker is recycled; None if there are none.
        hand_overs: Passes jobs to extra workers; None if this worker runs all of its jobs itself.
        paces: Whether to pace the starts (pacing.py). An extra worker starts every job that it is given.
    """

    def __init__(
        self,
        *,
        slots: int,
        prefetch: int | None,
        board: Scoreboard,
        counts: RunMetrics,
        handlers: Mapping[str, Handler[...]],
        shared: SharedServices,
        sink: Sink,
        lease_until: Callable[[], float],
        kill_after_s: float = 5.0,
        needs: KnownNeeds,
        guard: PrefetchGuard | None = None,
        limits: WorkerLimits | None = None,
        hand_overs: HandOvers | None = None,
        paces: bool = False,
    ) -> None:
        super().__init__(
            slots=slots,
            prefetch=prefetch,
            lease_until=lease_until,
            guard=guard,
            limits=limits,
            hand_overs=hand_overs or HandOvers(),
        )
        self._directory = Directory()
        self._board = board
        self._counts = counts
        self._handlers = handlers
        self._sink = sink
        self._kill_after_s = kill_after_s
        self._needs = needs
        self._calls = Invoker(board, shared)
        self._hooks = shared.hooks
        self._limits = shared.time_limits
        self._slot_freed = asyncio.Event()
        self._empties = False  # whether it waits for all running jobs to end, to run a suspect itself
        self.keeps_suspect = False
        """Whether the suspect for which a slot is reserved may start here. Otherwise it waits for an extra worker."""
        self._has_batches = any(handler.batch is not None for handler in handlers.values())
        self._recheck: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._logs_starts = enabled("debug")
        self._ends = CallEnds(board, self._calls, self.running, finish=self._finish_ended, starved=self._starved)
        self.adopt_context()
        self._threads = Threads(self._loop, give_back_connections, IDLE_S)
        self._threads.after_ends = self._finish_ended
        self._repeats = LogThrottle(5.0)
        self._paces = paces
        pools = shared.transactions.pools if paces else None
        self.pacer = Pacer(
            handlers,
            self.running,
            applies=self._starts_here if paces else None,
            prefetches=bool(prefetch),
            moved_at=lambda: self._capacity.moved_at,
            waiting=lambda: len(self._backlog),
            pools=pools if isinstance(pools, HandlerPools) else None,
            on_observed=self._pace_changed,
        )
        self._late = LateStarts(self.running, self._calls.ended)
        self._free_marks = list(reversed(range(board.entries)))
        self._marked_async = MarkedCopies(Executor._run_async)
        self._marked_plain = MarkedCopies(_run_plain)

    def adopt_context(self) -> None:
        """Make the caller's context variables and working directory the initial state of all later jobs."""
        self._directory.adopt()
        self._ends.context = contextvars.copy_context()
        self._context_of_job = context.for_jobs()

    def set_slots(self, slots: int) -> None:
        """Change the number of slots. Running jobs are not affected."""
        self._capacity.slots = slots
        self._slot_freed.set()
        self.fill()
        self._sink.room_made()

    def tick(self) -> None:
        """Do periodic housekeeping. Called four times a second."""
        self._release_stuck()
        if self._awaits_lease and time.monotonic() < self._lease_until():
            self._awaits_lease = False
            self._sink.room_made()
        self._capacity.tick()
        self._calls.tick(len(self.running))
        with_free_slot = Bottleneck.EXTRA_WORKERS if self.hand_overs.is_full else Bottleneck.NONE
        self.pacer.tick(with_free_slot if self.slots_used < self.slots else self._when_full())
        if self.running:
            self._pace_changed()

    def _when_full(self) -> Bottleneck:
        return Bottleneck.SLOTS

    def _pace_changed(self) -> None:
        if not self._paces:
            return
        self.fill()
        self._release_surplus()
        if self._backlog and self._capacity.stream_has_stopped() and self._only_wait():
            self._capacity.expect_long_jobs()
            self._board.note_no_slot()  # the parent may not have seen these jobs wait
            for run in self.empty_backlog():
                self._end(run, Outcome(JobEvent.RELEASED, reason="stuck"))
        self._sink.pace_changed()

    def _only_wait(self) -> bool:
        """Whether all slots are taken by jobs that wait, rather than by short jobs on a busy machine."""
        return self.slots_used >= self.slots and self.pacer.is_idle()

    def _release_surplus(self) -> None:
        """Release jobs that could not make progress here soon, because other workers may be idle."""
        if found := self.pacer.surplus(self._backlog, self._capacity.slots, self.slots_used):
            surplus = dict.fromkeys(found)
            self._backlog = deque(run for run in self._backlog if run not in surplus)
            for run in surplus:
                self._end(run, Outcome(JobEvent.RELEASED, reason="paced"))

    def _release_stuck(self) -> None:
        """Release jobs that would wait here too long, because other workers may have free slots."""
        if not self._backlog or self.slots_used < self._capacity.slots:
            return
        excess = len(self._backlog) - self._capacity.keeps(len(self._backlog))
        for run in [self._backlog.pop() for _ in range(excess)]:
            self._end(run, Outcome(JobEvent.RELEASED, reason="stuck"))

    def take(
        self, jobs: list[ClaimedJob], limited: Set[str] = frozenset(), claim_sent: float = math.inf, size: int = 0
    ) -> None:
        """Add newly claimed *jobs* to the backlog, and start as many as there are free slots.

        Args:
            limited: The queues with a limit. Their jobs start first.
            claim_sent: The monotonic time at which the claim was sent. The parent may have withdrawn the jobs before
                this worker read the reply.
            size: The total size of the large payloads, in bytes.
        """
        self._capacity.learn_sizes(len(jobs), size)
        self._limited = limited
        if self._guard is not None:
            self._guard.claimed(jobs)
        if self._has_batches and jobs:
            found = [self._handlers.get(kind) for kind in {job.kind for job in jobs}]
            together = min(1 if one is None else one.batch or 1 for one in found)
            self._capacity.learn_batches(together, len(jobs), self.slots_used)
        runs = list(map(Run, jobs, self._board.claim_all(jobs, self._counts.queue_numbers)))
        if claim_sent < self._board.void_until:
            for run in runs:
                self._end(run, Outcome(JobEvent.RELEASED, reason="withdrawn"))
            return
        if limited:
            guarded = () if self._guard is None else self._guard.kinds
            urgent = [run for run in runs if run.job.queue in limited or run.job.kind in guarded]
            self._backlog.extendleft(reversed(urgent))
            runs = [run for run in runs if run.job.queue not in limited and run.job.kind not in guarded]
        self._backlog.extend(runs)
        if self._empties or self._stopped:  # the claim was sent just before
            for run in self.empty_backlog():
                self._end(run, Outcome(JobEvent.RELEASED, reason="drain" if self._stopped else "isolation"))
        self.pacer.claimed(count := len(jobs))
        if count:
            self._late.in_group = count > 1 and self._paces
            self._late.in_stream = count > 1 and self._capacity.jobs_are_short
        self.fill()
        if self._backlog and self._paces:
            self._release_surplus()
            self.pacer.watch()

    def expect_more(self, like: list[ClaimedJob]) -> None:
        """Note that more jobs *like* these are due. The list is empty if a claim has taken all due jobs."""
        if self._has_batches:
            self.pacer.saw_backlog({job.kind for job in like})

    def fill(self) -> None:
        """Start jobs from the backlog while slots are free."""
        if not self._backlog:
            return
        lease_until = self._lease_until()
        refused: list[Run] = []
        if self._late.in_group:
            self._late.loop_s = time.thread_time()
        while self._backlog and len(self.running) - self._sharing_slots + self._lent < self._capacity.slots:
            if self._alone or self._stopped or self._resumes is not None:  # `_is_paused`, inlined for speed
                break
            now = time.monotonic()
            if now >= lease_until:
                # The lease may have expired, so start nothing until the parent has renewed it.
                if self._recheck is None:
                    self._recheck = self._loop.call_later(_LEASE_RECHECK_S, self._check_lease)
                break
            run = self._backlog.popleft()
            try:
                self._start(run, now)
            except _NoPlace:
                refused.append(run)
            except Exception as error:  # only this job fails
                self._not_started(run, error)
        if refused:
            self._backlog.extendleft(reversed(refused))
            self.pacer.watch()
        if self._ends.new_tasks:
            self._ends.watch_new_tasks()

    def _check_lease(self) -> None:
        self._recheck = None
        self.fill()

    # ---- suspects, which run alone

    async def reserve(self, *, empty: bool) -> None:
        """Start no jobs until `resume`, and wait for a free slot. With *empty*, also wait until nothing runs."""
        self._alone, self._empties = True, empty
        for run in self.empty_backlog() if empty else ():
            self._end(run, Outcome(JobEvent.RELEASED, reason="isolation"))
        await self._wait_while(lambda: self.slots_used >= self.slots or (empty and bool(self.running)))
        self.keeps_suspect = not self.running and (empty or self.slots == 1)

    def take_alone(self, job: ClaimedJob, claim_sent: float = math.inf) -> None:
        """Start a newly claimed suspect in the reserved slot, or hand it over."""
        number = self._counts.queue_number(job.queue)
        run = Run(job, self._board.claim(job.id, job.token, job.kind, suspect=True, queue=number))
        if claim_sent < self._board.void_until:
            self._end(run, Outcome(JobEvent.RELEASED, reason="withdrawn"))
        elif self._stopped or not self._alone or self._resumes is not None or time.monotonic() >= self._lease_until():
            self._end(run, Outcome(JobEvent.RELEASED, reason="isolation"))
        else:
            try:
                self._start(run, time.monotonic())
            except Exception as error:
                self._not_started(run, error)
            if self._ends.new_tasks:
                self._ends.watch_new_tasks()

    async def wait_idle(self) -> None:
        """Wait until nothing runs."""
        await self._wait_while(lambda: bool(self.running))

    def resume(self) -> None:
        """Let ordinary jobs start again."""
        self._alone = self._empties = False
        self.fill()

    async def _wait_while(self, busy: Callable[[], bool]) -> None:
        while busy():
            self._slot_freed.clear()
            await self._slot_freed.wait()

    # ---- calls that run in extra workers

    def _hand_over(self, run: Run, handler: Handler[...]) -> bool:
        """Ask for an extra worker if *run* needs one, and lend it a slot. Return whether it does."""
        alone = not self.running and self._excludes_others(handler) and (self.keeps_suspect or not run.job.suspect)
        role = self.hand_overs.role_for(run, handler, alone=alone)
        if role is None:
            return False
        runs = [run]
        if handler.batch is not None and not run.job.suspect:
            runs += [one for one in self._backlog if _same_call(run, one, handler)][: handler.batch - 1]
        call = call_of(runs, main_thread=not handler.isolated and self._in_main_thread(handler))
        self.hand_overs.begin(call, runs, handler, role)
        for one in runs[1:]:
            self._backlog.remove(one)
        self.lend(call)
        return True

    def _starts_here(self, run: Run) -> bool:
        """Whether *run* is an ordinary job, which would share this worker's interpreter with others."""
        handler = self._handlers.get(run.job.kind)
        return not run.job.suspect and (handler is None or self.hand_overs.role_for(run, handler, alone=False) is None)

    def _excludes_others(self, handler: Handler[...]) -> bool:
        """Whether no other job would start while *handler* runs here."""
        return self._empties or self._capacity.slots == 1

    def _in_main_thread(self, handler: Handler[...]) -> bool:
        return False

    def lend(self, call: HandlerCall) -> None:
        """Count *call*, which runs in another process, against the slots."""
        self.hand_overs.lend(call)
        self._lent = len(self.hand_overs.loans)
        self._capacity.moved_at = time.monotonic()

    def handed_over(self, key: CallKey, taken: Container[int]) -> None:
        """Forget the jobs of a call that an extra worker has *taken*, and release the others."""
        for run in self.hand_overs.answered(key):
            if run.job.id in taken:
                self._board.free(run.entry)
            else:
                self._end(run, Outcome(JobEvent.RELEASED, reason="isolation"))

    def loan_ended(self, key: CallKey) -> None:
        """Use the slot of a call again, because it has ended in another process."""
        if (loan := self.hand_overs.loans.pop(key, None)) is not None:
            self._lent, now = len(self.hand_overs.loans), time.monotonic()
            self._capacity.ended((now - loan.since) / len(loan.call.runs), now)
            self._slot_freed.set()
            self.fill()
            self._sink.room_made()

    def running_calls(self) -> tuple[HandlerCall, ...]:
        """The calls that run in this process."""
        firsts = (run for run in self.running.values() if run.together is None or run.together[0] is run)
        return tuple(call_of(run.together or [run], main_thread=False) for run in firsts)

    # ---- starting

    def _not_started(self, run: Run, error: Exception) -> None:
        """Set the outcome of a run that *error* prevented from starting."""
        if isinstance(error, _Expired):
            self._end(run, Outcome.expired())
        elif isinstance(error, _Held):
            self._end(run, Outcome.held(str(error)))
        elif isinstance(error, _Withdrawn):
            self._leave_slot(run)
            run.started = 0.0
            self._end(run, Outcome(JobEvent.RELEASED, reason="withdrawn"))
        elif isinstance(error, NoThread | MemoryError):
            self._starved(run, error)
        else:
            together = run.together or [run]
            self._sharing_slots -= len(together) - 1
            for one in together:
                self._leave_slot(one)
                one.ended = time.monotonic()
                self._end(one, Outcome.from_exception(error))

    def _starved(self, run: Run, error: BaseException) -> None:
        """Release *run* and the backlog without a charge for lack of threads or memory, and briefly pause starts.

        Other workers may have room for these jobs.
        """
        if run.task is not None:
            run.task.cancel()  # the task has not started yet
        together = run.together or [run]
        for one in together:
            self._leave_slot(one)
            one.started = 0.0
        self._sharing_slots -= len(together) - 1
        if self._resumes is None:
            self._resumes = self._loop.call_later(_STARVED_FOR_S, self._resume_starting)
        for one in (*together, *self.empty_backlog()):
            self._end(one, Outcome(JobEvent.RELEASED, reason="starved"))
        metrics().errors.labels("start").inc()
        self._repeats.tell(
            log.error,
            "job.not_started",
            reason=repr(error),
            kind=run.job.kind,
            running=len(self.running),
            did="released this job and the waiting jobs without using an attempt, and briefly paused starting jobs",
            remedy="the process has reached a limit of memory or threads: raise it, or lower SUPERVISOR_CONCURRENCY",
        )

    def _resume_starting(self) -> None:
        self._resumes = None
        self.fill()
        self._sink.room_made()

    def _start(self, run: Run, now: float) -> None:
        job = run.job
        if job.kind in self._handlers:
            handler = self._handlers[job.kind]
        else:
            handler, now = _found(job.kind), time.monotonic()  # finding it may take long, because it imports modules
        timeout = handler.timeout
        if job.timeout_s is not None:
            timeout = job.timeout_s
            if not timeout:
                raise _Expired
        if self._needs.known:
            self._check_needs(run, handler)
        if (handler.isolated or job.suspect or self.hand_overs.quarantined) and self._hand_over(run, handler):
            return
        if not handler.is_async:
            self._threads.reserve()
        if job.kind in self.pacer.unpaced:
            # Reaching a limit cannot be undone, so the last jobs before it are not turned back.
            run.unchecked = self._late.in_group and (
                self._worker_limits is None or self._worker_limits.starts_left > self._capacity.slots
            )
        elif not self.pacer.admits(run, now):
            raise _NoPlace
        run.started = now
        self._begin(run, handler, timeout, run)
        if handler.batch is not None:
            self._gather(run, handler, timeout)
        # Nothing may fail once the handler is scheduled, or the job would be recorded as finished while it runs.
        if handler.is_async:
            calling = self._marked_async[run.mark](self, run, handler)
            factory = self._loop.get_task_factory()
            if factory is not None and getattr(factory, "only_for_branches", False):
                run.task = asyncio.Task(calling, loop=self._loop, context=self._context_of_job())
            else:
                run.task = self._loop.create_task(calling, context=self._context_of_job())
            self._ends.new_tasks.append(run)
        else:
            inside = self._context_of_job().run
            call = self._calls.call_sync if run.together is None else self._call_together_sync
            self._threads.submit(
                partial(self._ends.call_ended, run),
                inside,
                self._marked_plain[run.mark],
                call,
                run,
                handler,
                self._late,
            )

    def _check_needs(self, run: Run, handler: Handler[...]) -> None:
        """Raise _Held if a dependency of *run* is unavailable."""
        name = self._needs.closed_for(run.job, handler)
        if name is not None:
            raise _Held(name)

    def _gather(self, run: Run, handler: Handler[...], timeout: float | None) -> None:
        """Add waiting jobs with the same kind, timeout and batch key to the batch that *run* begins."""
        run.together = together = [run]
        kept: list[Run] = []
        most = 1 if run.job.suspect else handler.batch or 1
        while self._backlog and len(together) < most and self._resumes is None:
            one = self._backlog.popleft()
            if not _same_call(run, one, handler):
                kept.append(one)
                continue
            try:
                if self._needs.known:
                    self._check_needs(one, handler)
                one.started = time.monotonic()
                self._begin(one, handler, timeout, run)
            except Exception as error:
                self._not_started(one, error)
            else:
                one.together = together
                together.append(one)
                self._sharing_slots += 1
        self._backlog.extendleft(reversed(kept))

    def _begin(self, run: Run, handler: Handler[...], timeout: float | None, first: Run) -> None:
        """Record the start of *run* and arm its timeout. *first* is the first run of its batch, or *run* itself."""
        run.handler = handler
        limited = timeout is not None or handler.progress_timeout is not None or PROGRESS_HEADER in run.job.headers
        if limited:
            run.limit(timeout, progress_timeout_of(run.job.headers, handler.progress_timeout))
            limited = run.deadline != math.inf
        if handler.signature.job_parameter is not None or self._hooks.around or handler.batch is not None:
            run.context = self._calls.context(run, None if timeout is None else run.started + timeout)
        self.running[run.key] = run
        run.mark = self._free_marks.pop()
        self._capacity.moved_at = run.started
        kill_after = self._kill_after_s if handler.own_kill_after is None else handler.own_kill_after
        if (handler.task_rules is not None or not handler.max_crashes) and run.protected:  # the first test saves a call
            self._board.protect(run.entry, at_most_once=run.at_most_once)
        if not self._board.start(run.entry, to_ns(run.deadline + kill_after) if limited else 0, first.mark):
            raise _Withdrawn
        if self._worker_limits is not None:
            self._worker_limits.started(handler)
        if self._logs_starts:
            log.debug("job.started", **run.log_fields())
        if limited:
            run.at_deadline(self._loop, self._time_out, run, kill_after)
        self._counts.started(run)

    def _time_out(self, run: Run, kill_after: float) -> None:
        """Ask *run* to stop, and close its database connection later if it is still running.

        This unblocks a handler that is waiting for the database before the parent has to kill the process.
        """
        run.stop("timeout")
        run.timer = self._loop.call_later(kill_after - min(_CUT_FOR_S, kill_after / 2), run.hang_up)

    async def _run_async(self, run: Run, handler: Handler[...]) -> None:
        late = self._late
        if run.unchecked and time.monotonic() - run.started > LATE_ON_LOOP_S and late.turn_back(run, on_loop=True):
            pass
        elif run.together is None:
            await self._calls.call_async(run, handler)
        else:
            await call_together(self._calls, run.together, handler)
        if self._directory.needing:  # restore it before the next task of this turn runs
            self._directory.runs_ended([run], [one for one in self.running.values() if one.outcome is None])
        task, ends = run.task, self._ends
        if run.watched and task is not None:
            is_only_run = len(self.running) == 1
            if not is_only_run and not ends.ended:  # others may end in this turn of the loop too
                self._loop.call_soon(self._finish_ended, context=ends.context)
            ends.ended.append(run)
            task.remove_done_callback(ends.on_task_cut)  # saves the loop one callback per job
            if is_only_run:
                ends.context.copy().run(self._finish_ended)  # in a clean context, since it starts the next job
        run.task = None  # if the task is not watched yet, this tells `CallEnds` that the call has returned

    def _call_together_sync(self, run: Run, handler: Handler[...]) -> None:
        in_thread(call_together(self._calls, run.together or [run], handler, HandlerThread(self._loop, run.wait_for)))
        give_back_pooled_connections()

    # ---- the end of a run

    def _finish_ended(self) -> None:
        """Free the slots of the runs whose calls have returned, hand the runs to the sink, and start further jobs."""
        if not self._ends.ended:
            return
        ended, self._ends.ended = self._ends.ended, []
        finished: list[Run] = []
        for run in ended:
            try:
                if run.programs is None or not self._ends.waits_for_programs(run, run.programs):
                    self._finish(run, finished)
            except Exception as error:  # the other runs of the group must still be finished
                self._loop.call_exception_handler({"message": "a job could not be finished", "exception": error})
        if not finished:
            return
        if self._alone:
            self._slot_freed.set()
        self._directory.runs_ended(finished, self.running.values())
        self._sink.returned(*finished)
        if self._worker_limits is not None:
            for run in finished:
                self._worker_limits.ended(run, len(self.running))
        self.fill()

    def _finish(self, first: Run, finished: list[Run]) -> None:
        """Free the slot of the call that *first* began, and add the call's runs to *finished*."""
        first.task = None
        runs, took_s = first.together, first.ended - first.started
        if first.outcome is TURNED_BACK:
            self._leave_slot(first)
            first.started = 0.0
            finished.append(first)
            self.pacer.distrust()
            if self._worker_limits is not None:
                self._worker_limits.turned_back(first)
            return
        if took_s >= pacing.COMPUTING_S or first.key in self.pacer.placed:
            self.pacer.ended(first)
        if runs is not None:
            took_s /= len(runs)
            self._sharing_slots -= len(runs) - 1
        for run in runs or (first,):
            self._leave_slot(run)
            finished.append(run)
            if self._needs.known or (run.outcome is not None and run.outcome.need):
                self._needs.ended(run)
        self._capacity.ended(took_s, first.ended)

    def _leave_slot(self, run: Run) -> None:
        if run.timer is not None:
            run.timer.cancel()
            run.timer = None
            if run.renewal is not None:
                self._limits.end_renewal(run)
        if run.key in self.pacer.placed:
            self.pacer.forget(run.key)
        if self.running.pop(run.key, None) is not None:
            self._free_marks.append(run.mark)

    def _end(self, run: Run, outcome: Outcome) -> None:
        """Finish a run whose handler was never called."""
        run.outcome = outcome
        self._ends.note_end(run, outcome)
        self._sink.returned(run)

    def release_queue(self, queue: str) -> None:
        """Release the waiting jobs of *queue*, which was paused."""
        paused = [run for run in self._backlog if run.job.queue == queue]
        if paused:
            self._backlog = deque(run for run in self._backlog if run.job.queue != queue)
        for run in (*paused, *self.hand_overs.withdraw(lambda run: run.job.queue == queue)):
            self._end(run, Outcome(JobEvent.RELEASED, reason="paused"))

    def cancel(self, job_id: int, token: int) -> Run | None:
        """Ask a run to stop, or release it if it has not started.

        Return the run, or None if this worker does not hold it or has already asked it to stop.
        """
        run = self.running.get((job_id, token))
        if run is not None:
            return run if run.stop("cancel") else None
        for run in self._backlog:
            if run.key == (job_id, token):
                self._backlog.remove(run)
                self._end(run, Outcome(JobEvent.RELEASED, reason="cancel"))
                return run
        return None

    def stop_starting(self) -> None:
        """Start no more jobs, and release the waiting ones."""
        self._stopped = True
        for run in (*self.hand_overs.withdraw(lambda _: True), *self.empty_backlog()):
            self._end(run, Outcome(JobEvent.RELEASED, reason="drain"))

    def forget(self, runs: list[Run]) -> None:
        """Handle *runs* whose leases are lost: drop the waiting ones and stop the running ones.

        At-most-once tasks continue, because no other run can overlap with them.
        """
        gone = set(map(id, runs))
        for run in runs:
            run.lost = True
            if not run.started:
                self._board.free(run.entry)
            elif not run.at_most_once:
                run.stop("lease")
        self._backlog = deque(run for run in self._backlog if id(run) not in gone)
        self.hand_overs.withdraw(lambda run: id(run) in gone)

    def interrupt(self, *, recycled: bool = False) -> None:
        """Ask all running jobs to stop at the drain deadline. *recycled* means that only this worker is stopping."""
        for run in list(self.running.values()):
            run.stop("recycle" if recycled else "drain")

    def fence(self) -> None:
        """Ask running jobs to stop because the lease is about to expire. At-most-once tasks continue."""
        for run in list(self.running.values()):
            if not run.at_most_once:
                run.stop("drain")
