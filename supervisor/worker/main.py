"""The lifecycle of a worker, on its event loop.

    starting   The handlers are already imported (starting/preload.py). The worker calls the application's start hooks,
               opens its session, retrying until the database is reachable, and sends Ready.
    ready      It claims jobs, runs them and stores the results. It sends Hungry after a short claim, and More if
               jobs may remain.
    draining   Begins on Drain, on SIGTERM, or when the parent dies. The worker stops claiming and releases unstarted
               jobs. Running jobs may finish until the deadline, which applies to Celery tasks only in a shutdown.
               It stores all results, closes its session, calls the stop hooks, and sends Drained. Finally it calls
               the `atexit` functions, terminates leftover subprocesses, and exits.

Always true: jobs that are still running at the deadline stay on the scoreboard as started. The parent releases them
after this process has exited. If the parent is dead, they stay leased until the lease expires. So a second run never
overlaps the first.

Elsewhere: process setup and exit (starting/boot.py); claiming jobs (claim_loop.py); running them (executor.py); storing
results (result_writer.py); renewing the lease without a parent (orphan.py).
"""

import asyncio
import errno
import json
import os
import random
import signal
import socket
import time
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Final

from supervisor import metrics
from supervisor.db.connections.handler_pools import HandlerPools
from supervisor.db.connections.link import Link, first_line
from supervisor.errors import DatabaseUnavailable
from supervisor.model.claims import Lane, Mark, mark_at
from supervisor.model.handler import Handler
from supervisor.model.hooks import hooks
from supervisor.runtime import exit_codes, log
from supervisor.runtime.clock import jitter, remaining
from supervisor.runtime.log import get_logger
from supervisor.runtime.pauses import Pauses, wait_at_most
from supervisor.runtime.platform.this_process import resident_bytes
from supervisor.wire.channel import Channel
from supervisor.wire.messages import (
    CancelJob,
    Drain,
    Drained,
    Fence,
    Foreign,
    HandBack,
    Hungry,
    Isolate,
    Lanes,
    LimitReached,
    Message,
    More,
    Ready,
    Slots,
    Stop,
    Wake,
)
from supervisor.wire.scoreboard import Scoreboard, WorkerState
from supervisor.wire.worker_config import WorkerConfig
from supervisor.worker import celery_companion, legacy_overrides, tracing, workflow_engine
from supervisor.worker.claim_loop import ClaimLoop
from supervisor.worker.claim_order import LaneMarks
from supervisor.worker.crash_suspects import isolate
from supervisor.worker.executor import Executor
from supervisor.worker.features import WorkerFeatures, declarations
from supervisor.worker.hooks import RunningHooks, in_one_context
from supervisor.worker.leftovers import subprocesses
from supervisor.worker.main_thread import MainThread, needs_main_thread
from supervisor.worker.main_thread_executor import MainThreadExecutor
from supervisor.worker.orphan import keep_alive
from supervisor.worker.prefetch_guard import PrefetchGuard, guarded_kinds
from supervisor.worker.progress import Progress
from supervisor.worker.recycling import WorkerLimits
from supervisor.worker.run_metrics import RunMetrics
from supervisor.worker.session import Session
from supervisor.worker.shared_services import SharedServices
from supervisor.worker.starting import gevent_check
from supervisor.worker.starting.patch_probes import probe_patches
from supervisor.worker.starting.start_hooks import StartHooks
from supervisor.worker.timeouts import RunTimeouts
from supervisor.worker.transactions import Transactions

_TICK_S: Final = 0.25
_REPORT_EVERY_S: Final = 0.02
_TASK_POLL_S: Final = 0.05
_CUT_GRACE_S: Final = 0.5
_LAST_STORE_S: Final = 0.7
"""Added to _CUT_GRACE_S, this must be less than the parent's delay before a kill, so that Drained is still sent."""
_EXPORT_S: Final = 2.0
_LEAST_EXPORT_S: Final = 0.2
_LINK_NAME: Final = "pg-supervisor worker"
_SHUTDOWNS: Final = ("drain", "stop", "signal", "parent_lost")
"""The reasons for a drain whose deadline also applies to tasks (model/task_rules.py)."""

logger = get_logger("worker")


class Worker:
    """Creates, connects and shuts down the components of a worker."""

    def __init__(
        self,
        config: WorkerConfig,
        sock: socket.socket,
        board: Scoreboard,
        stack_socket: socket.socket,
        handlers: Mapping[str, Handler[...]],
        main_thread: MainThread | None = None,
    ) -> None:
        self._main_thread = main_thread
        self._config = config
        self._settings = config.settings
        self._sock = sock
        self._stack_socket = stack_socket
        self._board = board
        self._handlers = handlers
        self._drain_deadline: float | None = None
        self._draining = asyncio.Event()
        self._answer_owed = False  # whether the parent's last Wake still needs an answer
        self._reported: Hungry | More = More()  # the last report sent to the parent
        self._to_report: Hungry | More = More()
        self._report_timer: asyncio.TimerHandle | None = None
        self._deadline_moved = asyncio.Event()
        self._orphaned = False
        self._recycled = False
        self._waits_for_tasks = True
        self._limits = WorkerLimits(
            config.settings, handlers, stop_claiming=self._stop_claiming, recycle=self._ask_for_recycling
        )
        self._hooks = RunningHooks(for_life=None if main_thread is None else in_one_context(main_thread.call_hook))
        self._start_hooks = StartHooks(self._hooks, self._heed_sigterm if main_thread is None else None)

    @property
    def left_s(self) -> float:
        """The time until the drain deadline."""
        return remaining(self._drain_deadline or 0.0)

    async def main(self) -> int:
        """Run until the worker has to exit; returns the exit code."""
        config, settings = self._config, self._settings
        self._traces = tracing.start(settings, f"{config.name}/{config.number}")
        metrics.register_labels("kind", self._handlers)
        metrics.register_labels("queue", [q.name for q in settings.queues if q.name != "*"])
        metrics.register_labels("queue", sorted({h.queue for h in self._handlers.values()}))
        counts = self._counts = RunMetrics(metrics.metrics(), self._board)
        if config.number == 0:
            counts.show_zeros((handler.queue, kind) for kind, handler in self._handlers.items())
        link = self._new_link(_LINK_NAME)
        pools = HandlerPools(
            config.database_url,
            name="pg-supervisor handler",
            size=settings.pool_size,
            timeout_s=30.0,
            connect_timeout_s=settings.connect_timeout_s,
        )
        weights = {queue.name: queue.weight for queue in settings.queues}
        self._marks = LaneMarks(weights, random.Random(), ageing_s=settings.ageing_s, workers=settings.processes)
        self._session = Session(
            link,
            settings.schema_,
            parent=config.parent,
            name=f"{config.name}/{config.number}",
            lease_s=settings.lease_s,
            board=self._board,
        )
        self._features = WorkerFeatures(config, link, self._new_link)
        self._claim_loop = ClaimLoop(
            link=link,
            session=self._session,
            marks=self._marks,
            settings=settings,
            board=self._board,
            counts=counts,
            known=self._handlers.keys(),
            on_short=self._claim_was_short,
            on_full=self._claim_was_full,
        )
        limits = RunTimeouts(self._board, settings.kill_after_s)
        steps_link = self._new_link("pg-supervisor steps")
        steps = workflow_engine.step_store(
            steps_link, settings.schema_, self._session, counts, limits, self._draining.is_set
        )
        self._progress = Progress(link, settings.schema_, lambda: self._session.id)
        needs_main = partial(needs_main_thread, settings)
        executor = Executor if self._main_thread is None else partial(MainThreadExecutor, self._main_thread, needs_main)
        self._executor: Executor = executor(
            slots=settings.concurrency,
            prefetch=settings.prefetch,
            board=self._board,
            counts=counts,
            handlers=self._handlers,
            shared=SharedServices(
                Transactions(
                    pools, settings.schema_, settings.keep_level, lambda: self._session.id, counts.step_ended, limits
                ),
                self._progress.report,
                steps,
                self._handlers,
                self._traces,
                self._hooks,
                limits,
            ),
            sink=self._claim_loop,
            lease_until=self._session.lease_until,
            kill_after_s=settings.kill_after_s,
            needs=self._features.needs,
            guard=PrefetchGuard(guarded) if (guarded := guarded_kinds(self._handlers)) else None,
            limits=self._limits if self._limits.apply else None,
        )
        self._claim_loop.executor = self._executor
        loop = asyncio.get_running_loop()
        self._heed_sigterm()
        self._channel = Channel(self._sock, on_message=self._on_message, on_eof=self._parent_gone)
        with workflow_engine.around_start_hooks(self._handlers):
            leaves = await self._start_hooks.call(self._channel.send)
        if leaves is not None:
            self._drain(self._default_deadline(), leaves)
        if hooks().life:
            self._executor.adopt_context()
            legacy_overrides.adopt_logging(settings, after_start_hooks=True)
        self._features.start(self._stack_socket, self._executor.running)
        await probe_patches()
        await celery_companion.wait_until_ready(config.metrics_dir, self._channel.send, self._draining)
        ticker = loop.create_task(self._tick(pools))
        claim_loop = loop.create_task(self._claim_loop.run())
        claim_loop.add_done_callback(self._claim_loop_ended)
        try:
            if await self._open_session():
                self._board.set_header(state=WorkerState.READY)
                kinds, queues = tuple(sorted(self._handlers)), metrics.known_labels("queue")
                entries = tuple(entry for kind in kinds for entry in self._handlers[kind].entries if entry.kind == kind)
                declared = {
                    kind: json.dumps(one.for_service(settings.kill_after_s) | declarations(one))
                    for kind, one in sorted(self._handlers.items())
                }
                rss = self._limits.birth_rss = resident_bytes()
                self._channel.send(Ready(os.getpid(), self._session.id, kinds, rss, queues, entries, declared))
                self._claim_loop.wake()
                await self._until_draining()
            code = await self._shut_down(claim_loop, link, pools)
            return exit_codes.SOFTWARE if leaves == "start_hook" else code
        finally:
            ticker.cancel()

    def _heed_sigterm(self) -> None:
        def drain() -> None:
            self._drain(self._default_deadline(), "signal")

        if self._main_thread is None:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, drain)
            subprocesses.note_sigterm()
        else:
            self._main_thread.on_sigterm = drain

    async def _until_draining(self) -> None:
        try:
            await self._draining.wait()
        except asyncio.CancelledError:
            # A handler must have cancelled all tasks, including those of the pools and of other jobs.
            this = asyncio.current_task()
            if this is not None:
                this.uncancel()  # otherwise asyncio.timeout would mistake it for its own (before Python 3.11.4)
            self._replace_worker("a handler cancelled the worker's own tasks")

    def _replace_worker(self, reason: str) -> None:
        """Drain, because a handler has damaged this process; the parent starts another worker."""
        if not self._draining.is_set():
            logger.error(
                "worker.spent", slot=self._config.number, reason=reason, did="draining; another worker takes over"
            )
            self._drain(self._default_deadline(), "spent")

    def _stop_claiming(self) -> None:
        self._claim_loop.stop_claiming()
        self._executor.stop_starting()

    def _ask_for_recycling(self, limit: str) -> None:
        self._show_progress()  # the parent logs these figures
        self._channel.send(LimitReached(limit))

    async def _open_session(self) -> bool:
        """Open the session, and retry for as long as the database is unreachable; False if a drain begins first."""
        pauses, repeats = Pauses(0.05, 2.0), log.LogThrottle(5.0)
        while not self._draining.is_set():
            try:
                await self._session.open()
                return True
            except DatabaseUnavailable as error:
                repeats.tell(logger.debug, "database.unreachable", reason=error.reason, slot=self._config.number)
            except Exception as error:
                repeats.tell(logger.error, "session.refused", reason=first_line(error), slot=self._config.number)
            await wait_at_most(self._draining, pauses.next_s() * (0.5 + jitter.random()))
        return False

    # ---- reports of the claim loop, for the parent

    def _claim_was_short(self, next_s: float | None, found: bool, blocked: bool) -> None:
        message = Hungry(next_s, found, blocked)
        self._report(message, at_once=not (found and next_s is None and not blocked and message == self._reported))

    def _claim_was_full(self) -> None:
        self._report(More(), at_once=False)

    def _report(self, message: Hungry | More, *, at_once: bool) -> None:
        """Report the last claim to the parent. Successful claims are frequent, so their reports are throttled."""
        self._to_report = message
        if at_once or self._answer_owed:
            self._send_report()
        elif self._report_timer is None:
            self._report_timer = asyncio.get_running_loop().call_later(_REPORT_EVERY_S, self._send_report)

    def _send_report(self) -> None:
        self._answer_owed = False
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
        self._reported = self._to_report
        if not self._draining.is_set():
            self._channel.send(self._reported)

    # ---- messages of the parent

    def _on_message(self, message: Message) -> None:
        match message:
            case Wake():
                self._answer_owed = True
                self._limits.woken()
                for point in message.set_back:
                    if self._marks.serves(point.queue):
                        self._marks.set_back(Lane(point.queue, point.priority), mark_at(point.at_us))
                if message.all_back_to_us is not None:
                    self._marks.set_all_back(mark_at(message.all_back_to_us))
                if self._executor.room() == 0:
                    self._claim_was_full()  # no slot is free: let the parent wake another worker
                else:
                    self._counts.woken()
                # The parent is notified for all queues, so claim by id only from a queue that this worker serves.
                served = message.queue is not None and self._marks.serves(message.queue)
                self._claim_loop.wake(message.job if served else None)
            case Lanes():
                self._marks.publish(
                    [(Lane(m.queue, m.priority), Mark(mark_at(m.at_us), m.id)) for m in message.lanes],
                    [Lane(gone.queue, gone.priority) for gone in message.remove],
                )
            case Foreign():
                self._marks.leave_to_others(message.kinds)
            case Slots():
                self._executor.set_slots(message.count)
            case CancelJob():
                run = self._executor.cancel(message.job_id, message.token)
                if run is not None:
                    logger.info("job.cancelling", job_id=message.job_id, kind=run.job.kind)
            case HandBack():
                self._executor.release_queue(message.queue)
            case Isolate():
                self._isolating = asyncio.get_running_loop().create_task(self._isolate(message))
            case Fence():
                self._executor.fence()
            case Drain():
                self._drain(message.deadline, message.reason)
            case Stop():
                self._drain(time.monotonic() if message.now else self._default_deadline(), "stop")
            case _:
                self._features.on_message(message)

    async def _isolate(self, asked: Isolate) -> None:
        self._channel.send(
            await isolate(self._executor, self._claim_loop, patience_s=asked.patience_s, spell_s=asked.spell_s)
        )

    def _default_deadline(self) -> float:
        return time.monotonic() + self._settings.drain_timeout_s

    def _parent_gone(self) -> None:
        """Drain, because the parent has died. This worker renews its own lease meanwhile."""
        self._orphaned = True
        self._orphan_task = asyncio.get_running_loop().create_task(
            keep_alive(self._new_link("pg-supervisor orphan"), self._session, self._settings)
        )
        logger.error(
            "parent.lost", slot=self._config.number, did="released the waiting jobs; exits when the running ones end"
        )
        self._drain(self._default_deadline(), "parent_lost")

    def _drain(self, deadline: float, reason: str) -> None:
        self._recycled = reason == "recycle" and not self._draining.is_set()
        self._waits_for_tasks &= reason not in _SHUTDOWNS
        if self._drain_deadline is None or deadline < self._drain_deadline:
            self._drain_deadline = deadline
            self._deadline_moved.set()
        if not self._draining.is_set():
            logger.info(
                "worker.draining",
                slot=self._config.number,
                reason=reason,
                running=len(self._executor.running),
                unstarted=self._executor.waiting,
                deadline_in_s=round(remaining(self._drain_deadline), 1),
            )
            self._board.set_header(state=WorkerState.DRAINING)
            self._stop_claiming()
            self._draining.set()
            self._start_hooks.end()

    def _claim_loop_ended(self, claim_loop: asyncio.Task[None]) -> None:
        """End this process if the claim loop has failed, so that the parent starts another worker.

        Without the claim loop, this worker would hold its jobs but never store a result or claim a job.
        """
        if not claim_loop.cancelled() and (error := claim_loop.exception()) is not None:
            try:
                self._board.set_header(state=WorkerState.DRAINED)  # so that its jobs are not charged with a crash
                logger.error("worker.failed", slot=self._config.number, error=repr(error), exc_info=error)
                log.flush(1.0)
            finally:  # even if there is no memory for the log line
                os._exit(exit_codes.SOFTWARE)

    # ---- stopping

    async def _shut_down(self, claim_loop: asyncio.Task[None], link: Link, pools: HandlerPools) -> int:
        finished_before = self._claim_loop.jobs_done
        while self._waits_for_tasks and any(run.task_rules is not None for run in self._executor.running.values()):
            self._drain_deadline = self._default_deadline()
            await asyncio.sleep(_TASK_POLL_S)
        await self._wait_while(lambda: bool(self._executor.running))
        finished = self._claim_loop.jobs_done - finished_before
        interrupted = set(self._executor.running)
        if interrupted:
            self._executor.interrupt(recycled=self._recycled)
            # The parent kills at its own, later deadline; give cancelled handlers a moment to clean up.
            self._drain_deadline = time.monotonic() + _CUT_GRACE_S
            await self._wait_while(lambda: bool(self._executor.running))
        self._claim_loop.close()
        store_until = max(self._drain_deadline or 0.0, time.monotonic()) + _LAST_STORE_S
        try:
            async with asyncio.timeout_at(asyncio.get_running_loop().time() + remaining(store_until)):
                await claim_loop
                if not self._executor.running and not self._claim_loop.unstored_runs():
                    await self._session.close()  # otherwise the parent queues the jobs on the scoreboard again
        except (TimeoutError, DatabaseUnavailable) as error:
            logger.warning(
                "drain.unstored",
                slot=self._config.number,
                results=self._claim_loop.unstored,
                reason=first_line(error) or "the deadline passed",
                did="left these jobs to the parent" if not self._orphaned else "left these jobs to another supervisor",
            )
            interrupted |= self._claim_loop.unstored_runs()
        await self._hooks.stop(lambda: self.left_s)
        released = self._claim_loop.released
        still_running = len(self._executor.running)
        self._counts.flush_samples()
        self._board.set_header(state=WorkerState.DRAINED)
        self._channel.send(Drained(finished, released, len(interrupted)))
        await self._channel.flush(0.5)
        if still_running:
            # Without a parent, the session stays open until its lease expires. Closing it now would let other workers
            # start these jobs while nothing guarantees that this process has exited.
            logger.warning(
                "drain.cut",
                slot=self._config.number,
                job_ids=sorted({job_id for job_id, _ in self._executor.running})[:20],
                did="interrupted them; they are requeued when their lease expires"
                if self._orphaned
                else "interrupted them; they are requeued without using an attempt",
                remedy="raise SUPERVISOR_DRAIN_TIMEOUT_S, and the platform's grace period above it",
            )
        else:
            await _quietly(pools.close())
        await _quietly(link.close())
        await self._features.close(self._export_s())
        self._traces.stop(self._export_s())
        return exit_codes.CUT if interrupted else exit_codes.OK

    def _export_s(self) -> float:
        """The timeout for flushing logs or traces. All results are stored, so it may use the rest of the drain."""
        return min(_EXPORT_S, max(_LEAST_EXPORT_S, self.left_s))

    async def _wait_while(self, busy: Callable[[], bool]) -> None:
        """Wait until *busy* returns false or the drain deadline passes. The deadline may change meanwhile."""
        while busy():
            left = self.left_s
            if left <= 0:
                return
            # Polling is cheap, and up to 10 ms late. An event would have to be set wherever a run can end.
            self._deadline_moved.clear()
            try:
                async with asyncio.timeout(min(left, 0.01)):
                    await self._deadline_moved.wait()
            except TimeoutError:
                continue

    # ---- housekeeping

    def _new_link(self, name: str) -> Link:
        return Link(
            self._config.database_url,
            name=name,
            statement_timeout_s=self._settings.statement_timeout_s,
            connect_timeout_s=self._settings.connect_timeout_s,
        )

    def _show_progress(self) -> None:
        """Write the number of running and ended jobs and the memory to the scoreboard."""
        self._board.set_header(running=len(self._executor.running), ended=self._claim_loop.jobs_done)
        try:
            self._board.set_header(rss=resident_bytes())
        except OSError as error:
            if error.errno == errno.EMFILE:
                self._replace_worker("no file descriptors are left: handlers leak them")

    async def _tick(self, pools: HandlerPools) -> None:
        """Periodically write a heartbeat to the scoreboard, update the gauges, and tick the other components."""
        shown = None
        while True:
            self._board.tick()
            self._show_progress()
            if (patched := gevent_check.problem()) is not None:
                self._replace_worker(patched)
            if self._limits.tick(len(self._executor.running), self._executor.slots):
                self._claim_was_short(None, False, False)
            if (gauges := (self._executor.slots, self._executor.slots_used, pools.stats())) != shown:
                _set_gauges(*gauges)
                shown = gauges
            self._counts.tick()
            self._executor.tick()
            self._claim_loop.tick()
            self._progress.tick()
            self._features.tick(self._executor.running)
            await asyncio.sleep(_TICK_S)


def _set_gauges(slots: int, slots_busy: int, connections: Mapping[str, int]) -> None:
    numbers = metrics.metrics()
    numbers.slots.set(slots)
    numbers.slots_busy.set(slots_busy)
    for state, count in connections.items():
        numbers.pool_connections.labels(state).set(count)


async def _quietly(closing: Coroutine[None, None, None]) -> None:
    """Await *closing*, and only log a failure: all results are stored, so a broken connection does no harm."""
    try:
        await closing
    except (Exception, asyncio.CancelledError) as error:
        logger.info("connection.not_closed", reason=repr(error))
