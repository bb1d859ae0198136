"""The lifecycle of a worker, on its event loop.

    starting   The handlers are already imported (starting/preload.py). The worker calls the application's start hooks,
               opens its session, retrying until the database is reachable, and sends Ready.
    ready      It claims jobs, runs them and stores the results. It sends Hungry after a short claim, and More if
               jobs may remain. An extra worker claims nothing, and takes over the jobs that the parent names.
    draining   Begins on Drain, on SIGTERM, or when the parent dies. The worker stops claiming, releases unstarted
               jobs, and lets running jobs finish (drain.py). Finally it calls the `atexit` functions, terminates
               leftover subprocesses, and exits.

Elsewhere: process setup and exit (starting/boot.py); claiming jobs (claim_loop.py); running them (executor.py); storing
results (result_writer.py); renewing the lease without a parent (state/session.py).
"""

import asyncio
import json
import os
import random
import signal
import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from supervisor.core import metrics
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.link import Link, first_line
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.backoff import Backoff
from supervisor.core.model.claims import Lane, Mark, mark_at
from supervisor.core.model.handler import Handler
from supervisor.core.model.hooks import hooks
from supervisor.core.runtime import exit_codes, log
from supervisor.core.runtime.clock import jitter
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import RetryDelays, wait_at_most
from supervisor.core.runtime.platform.this_process import resident_bytes
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.channel import Channel
from supervisor.service.wire.hand_over_messages import (
    STUCK_THREAD,
    CallEnded,
    HandedOver,
    Lent,
    Offer,
    QueryAnswer,
    Resume,
    Retire,
    Retiring,
    Stuck,
    TakeOver,
)
from supervisor.service.wire.messages import (
    BootFailed,
    CancelJob,
    Drain,
    Fence,
    Foreign,
    HandBack,
    Hungry,
    Isolate,
    Lanes,
    LimitReached,
    Lingering,
    Message,
    More,
    Ready,
    Slots,
    Stop,
    Wake,
)
from supervisor.service.wire.scoreboard import Scoreboard, WorkerState
from supervisor.service.wire.worker_config import Role, WorkerConfig
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.claiming.claim_reports import ClaimReports
from supervisor.service.worker.claiming.crash_suspects import isolate
from supervisor.service.worker.common import WorkerCommon
from supervisor.service.worker.frameworks.connections import django_connections
from supervisor.service.worker.hooks import tracing
from supervisor.service.worker.hooks.running_hooks import RunningHooks, in_one_context
from supervisor.service.worker.isolation.fitness import ProcessReuseCheck
from supervisor.service.worker.isolation.freezes import FreezeWatch
from supervisor.service.worker.isolation.run_leftovers import RunLeftovers
from supervisor.service.worker.isolation.taken_calls import QuarantineCapacityReporter, TakenCalls
from supervisor.service.worker.leftovers import subprocesses
from supervisor.service.worker.lifecycle import celery_companion, gevent_check
from supervisor.service.worker.lifecycle.drain import WorkerDrain, close_quietly
from supervisor.service.worker.lifecycle.patch_probes import probe_patches
from supervisor.service.worker.lifecycle.start_hooks import StartHooks
from supervisor.service.worker.lifecycle.vitals import WorkerStatusPublisher
from supervisor.service.worker.results.result_writer import settlement_of
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.running.executor import Executor, Sink
from supervisor.service.worker.running.main_thread import MainThread, needs_main_thread
from supervisor.service.worker.running.start_recorder import StartRecorder, recorded_kinds
from supervisor.service.worker.running.threads import in_handler_thread
from supervisor.service.worker.services import log_levels, workflow_engine
from supervisor.service.worker.services.features import WorkerFeatures, declarations
from supervisor.service.worker.services.progress import Progress
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.services.shared_threads import SharedThreads
from supervisor.service.worker.services.timeouts import RunTimeouts
from supervisor.service.worker.services.transactions import Transactions
from supervisor.service.worker.state.hand_overs import HandOvers, process_needs_of
from supervisor.service.worker.state.recycling import WorkerLimits
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.session import Session, keep_alive
from supervisor.service.worker.state.worker_jobs import WorkerJobs
lazy from supervisor.service.worker.isolation.forwarding_link import ForwardingLink  # preloaded if needed

_TICK_S: Final = 0.25
_LINK_NAME: Final = "pg-supervisor worker"
_EXTRA_WORKER_ATTEMPTS: Final = 3  # to open a session; jobs wait in their slots for an extra worker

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
        self._is_extra = config.role is not Role.REGULAR
        self._links: list[Link] = []
        self._forwarding_link: ForwardingLink | None = None
        self._has_retired = False
        self._leftovers: RunLeftovers | None = None
        self._fitness: ProcessReuseCheck | None = None
        self._draining = WorkerDrain(config.number, config.settings.drain_timeout_s)
        self._reports = ClaimReports(self._report)
        self._limits = WorkerLimits(
            config.settings, handlers, stop_claiming=self._stop_claiming, recycle=self._ask_for_recycling
        )
        self._hooks = RunningHooks(
            call_lifecycle_hook=None if main_thread is None else in_one_context(main_thread.call_hook)
        )
        self._hooks.lazy.timed_out_hook = config.timed_out_hook
        self._hooks.lazy.on_timeout = self._replace_worker
        self._start_hooks = StartHooks(self._hooks, self._install_sigterm_handler if main_thread is None else None)

    @property
    def left_s(self) -> float:
        """The time until the drain deadline."""
        return self._draining.left_s

    async def main(self) -> int:
        """Run until the worker has to exit; returns the exit code."""
        config, settings = self._config, self._settings
        self._traces = tracing.start(settings, f"{config.name}/{config.number}")
        metrics.register_labels("kind", self._handlers)
        metrics.register_labels("queue", [q.name for q in settings.queues if q.name != "*"])
        metrics.register_labels("queue", settings.exclude_queues)
        metrics.register_labels("queue", sorted({h.queue for h in self._handlers.values()}))
        counts = self._counts = RunMetrics(
            metrics.metrics(on_demand=config.role is Role.ISOLATED), self._board, config.metrics_dir
        )
        if config.number == 0:
            counts.initialize_series((handler.queue, kind) for kind, handler in self._handlers.items())
        own_handler = self._handlers.get(config.kind)
        link = self._main_link(own_handler)
        pools = HandlerPools(
            config.database_url,
            name="pg-supervisor handler",
            size=settings.least_pool_size,
            timeout_s=30.0,
            connect_timeout_s=settings.connect_timeout_s,
            schema=settings.schema_,
            pooler_cleanup=settings.pooler_cleanup,
        )
        if settings.pool_size == "auto":
            read_limits = partial(worker_sql.connection_limits, schema=settings.schema_)
            pools.size_automatically(lambda: self._jobs.slots, partial(link.call, read_limits), settings.pool_max)
        weights = {queue.name: queue.weight for queue in settings.queues}
        self._marks = LaneMarks(
            weights,
            random.Random(),
            ageing_s=settings.ageing_s,
            workers=settings.processes,
            excluded=settings.exclude_queues,
        )
        self._session = Session(
            link,
            settings.schema_,
            parent=config.parent,
            name=f"{config.name}/{config.number}",
            lease_s=settings.lease_s,
            board=self._board,
            recorded_kinds=frozenset() if self._is_extra else recorded_kinds(self._handlers),
        )
        # An extra worker has few jobs, and uses connections that the regular workers have left over.
        further_link: Callable[[str], Link] = (lambda _: link) if self._is_extra else self._new_link
        self._features = WorkerFeatures(config, link, further_link)
        self._progress = Progress(link, settings.schema_, lambda: self._session.id)
        self._hand_overs = (
            HandOvers() if self._is_extra else HandOvers(self._send, lambda: self._session.id, self._handlers)
        )
        recorder = StartRecorder(link, settings.schema_, self._session)
        common = WorkerCommon(settings, self._handlers, self._board, counts, link, self._session, config.role)
        make_executor = partial(self._make_executor, common, pools, further_link("pg-supervisor steps"), recorder)
        self._claim_loop = ClaimLoop(common, make_executor, recorder, self._marks, self._reports)
        self._executor = executor = self._claim_loop.executor
        self._jobs: WorkerJobs = executor.jobs
        self._pacer, self._calls, self._lending = executor.pacer, executor.calls, executor.lending
        self._calls.ends.on_lingering = self._send_settlement
        self._vitals = WorkerStatusPublisher(
            self._board, self._jobs, self._pacer, self._claim_loop, pools, self._links, self._replace_worker
        )
        self._freezes = FreezeWatch(self._jobs.running, self._board, lambda: self._pacer.meter.ended_at)
        if config.role is not Role.ISOLATED:
            self._calls.freezes = self._freezes
        loop = asyncio.get_running_loop()
        loop.set_default_executor(SharedThreads())
        if self._is_extra:
            self._become_extra()
        self._install_sigterm_handler()
        self._channel = Channel(self._sock, on_message=self._on_message, on_eof=self._parent_gone)
        with gevent_check.around_start_hooks():
            drain_reason = await self._start_hooks.call(self._channel.send, own_handler, is_extra=self._is_extra)
        if drain_reason is not None:
            self._drain(drain_reason)
        # `life` lists the start and stop hooks.
        if hooks().life:
            self._calls.adopt_context()
            log_levels.adopt_logging(settings)
        self._features.start(self._stack_socket, self._jobs.running)
        working_patches = await self._probe_patches(own_handler)
        await celery_companion.wait_until_ready(config.metrics_dir, self._channel.send, self._draining.begun)
        background = [loop.create_task(self._tick())]
        claim_loop = loop.create_task(self._claim_loop.run())
        claim_loop.add_done_callback(self._claim_loop_ended)
        try:
            if await self._open_session():
                if django_connections() is not None:
                    from supervisor.service.worker.frameworks.django_demand import ConnectionGuard

                    limit_slots = None if self._is_extra else self._executor.limit_default_slots
                    guard = ConnectionGuard(link, settings, self._handlers.values(), limit_slots)
                    await guard.fit_slots()
                    guarding = guard.run(Path(config.metrics_dir), has_one_job=config.role is Role.ISOLATED)
                    background.append(loop.create_task(guarding))
                self._board.set_header(state=WorkerState.READY)
                self._channel.send(self._ready(working_patches))
                self._claim_loop.wake()
                await self._until_draining()
            exit_code = await self._shut_down(claim_loop, link, pools)
            return exit_codes.SOFTWARE if drain_reason == "start_hook" else exit_code
        finally:
            for task in background:
                task.cancel()

    def _make_executor(
        self, common: WorkerCommon, pools: HandlerPools, steps_link: Link, recorder: StartRecorder, sink: Sink
    ) -> Executor:
        settings, session, counts = common.settings, common.session, common.counts
        timeouts = RunTimeouts(self._board, settings.kill_after_s)
        steps = workflow_engine.step_store(
            steps_link, settings.schema_, session, counts, timeouts, self._draining.begun.is_set
        )
        transactions = Transactions(
            pools, settings.schema_, settings.keep_level, lambda: session.id, counts.step_ended, timeouts
        )
        return Executor(
            common,
            SharedServices(
                transactions, self._progress.report, steps, self._handlers, self._traces, self._hooks, timeouts
            ),
            sink,
            needs=self._features.needs,
            recorder=recorder,
            limits=self._limits if self._limits.has_any and not common.role.runs_alone else None,
            hand_overs=self._hand_overs,
            main_thread=self._main_thread,
        )

    def _become_extra(self) -> None:
        config = self._config
        self._vitals.has_slots = False
        self._claim_loop.stop_claiming()
        self._claim_loop.taken_calls = taken_calls = TakenCalls(self._send, lambda: None)
        if config.role is Role.QUARANTINE:
            taken_calls.publish = QuarantineCapacityReporter(self._jobs, self._pacer, config.kind, self._send).report
        elif self._settings.max_rss_mb:
            taken_calls.publish = self._vitals.publish_counts_and_rss
        if config.role is Role.ISOLATED:
            self._leftovers = RunLeftovers(Path(config.metrics_dir))
            self._fitness = self._calls.invoker.reuse_check = ProcessReuseCheck()
            taken_calls.before_end = self._retire_if_unfit
            self._hooks.lazy.retries = False  # a call during a run would count towards its max_memory_mb
            own_handler = self._handlers.get(config.kind)
            main_thread = (
                self._main_thread
                if own_handler is not None and needs_main_thread(self._settings, own_handler)
                else None
            )
            self._hooks.in_handler_thread = partial(in_handler_thread, main_thread or self._calls.threads)

    async def _probe_patches(self, own_handler: Handler[...] | None) -> tuple[str, ...]:
        """An extra worker finds what the regular workers have found and reported, unless it calls lazy hooks."""
        config = self._config
        has_lazy_hooks = own_handler is not None and process_needs_of(config.kind, own_handler).has_lazy_hooks
        trusted = config.working_patches if config.role is Role.ISOLATED and not has_lazy_hooks else ()
        return await probe_patches(quietly=self._is_extra, trusted=trusted)

    def _ready(self, working_patches: tuple[str, ...]) -> Ready:
        rss = self._limits.initial_rss = resident_bytes()
        queues = metrics.known_labels("queue")
        async_kinds = tuple(kind for kind, handler in self._handlers.items() if handler.is_async)
        if self._is_extra:  # the regular workers have described the handlers
            return Ready(os.getpid(), self._session.id, (), rss, queues, async_kinds=async_kinds)
        kinds = tuple(sorted(self._handlers))
        cron_entries = tuple(entry for kind in kinds for entry in self._handlers[kind].entries if entry.kind == kind)
        declared = {
            kind: json.dumps(handler.for_service(self._settings.kill_after_s) | declarations(handler))
            for kind, handler in sorted(self._handlers.items())
        }
        isolated = tuple(
            process_needs_of(kind, handler) for kind, handler in self._handlers.items() if handler.isolated
        )
        main_thread_kinds = tuple(
            kind for kind, handler in self._handlers.items() if needs_main_thread(self._settings, handler)
        )
        batches = {kind: handler.batch for kind, handler in self._handlers.items() if handler.batch}
        return Ready(
            os.getpid(),
            self._session.id,
            kinds,
            rss,
            queues,
            cron_entries,
            declared,
            async_kinds,
            isolated,
            main_thread_kinds,
            batches,
            working_patches,
        )

    def _install_sigterm_handler(self) -> None:
        def drain() -> None:
            self._drain("signal")

        if self._main_thread is None:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, drain)
            subprocesses.note_sigterm()
        else:
            self._main_thread.on_sigterm = drain

    async def _until_draining(self) -> None:
        try:
            await self._draining.begun.wait()
        except asyncio.CancelledError:
            # A handler must have cancelled all tasks, including those of the pools and of other jobs.
            task = asyncio.current_task()
            if task is not None:
                task.uncancel()  # this task goes on, to drain
            self._replace_worker("a handler cancelled the worker's own tasks")

    def _replace_worker(self, reason: str) -> None:
        """Drain, because a handler has damaged this process; the parent starts another worker."""
        if not self._draining.begun.is_set():
            logger.error(
                "worker.spent", slot=self._config.number, reason=reason, did="draining; another worker takes over"
            )
            self._drain("spent")

    def _stop_claiming(self) -> None:
        self._claim_loop.stop_claiming()
        self._executor.stop_starting()
        if self._is_extra:
            self._send(Retiring((), self._limits.reached))

    def _retire_if_idle(self) -> None:
        """Offer the idle slots of a worker that is being recycled to its replacement."""
        if self._is_extra or self._has_retired or self._draining.is_shutdown:
            return
        has_stopped = self._limits.reached is not None or self._draining.begun.is_set()
        if has_stopped and self._jobs.running and self._jobs.slots_used < self._jobs.slots:
            self._retire(self._limits.reached)

    def _retire(self, limit: str | None) -> None:
        self._has_retired = True
        calls = self._lending.running_calls()
        self._claim_loop.taken_calls = TakenCalls(self._send, lambda: None)
        self._claim_loop.taken_calls.watched += calls
        self._send(Retiring(calls, limit))

    def _check_stuck_threads(self) -> None:
        """Only the end of this process stops a stuck thread. Ask for that in a way that costs other jobs nothing."""
        stuck_count = len(self._calls.ends.stuck)
        active_count = len(self._jobs.running) - stuck_count
        if not active_count and (stuck_count or "retiring" in self._jobs.pause_reasons):
            self._limits.mark_reached(STUCK_THREAD)
        elif stuck_count and self._is_in_service():
            self._send(Stuck())
        self._limits.tick(active_count)

    def _is_in_service(self) -> bool:
        return self._jobs.pause_reasons.isdisjoint(("drain", "retiring"))

    def _resume(self) -> None:
        self._has_retired, self._claim_loop.taken_calls = False, None
        self._jobs.pause_reasons.discard("retiring")
        self._reports.woken()
        self._claim_loop.wake()

    def _retire_if_unfit(self) -> None:
        if self._fitness is not None and (reason := self._fitness.reason_to_replace()) is not None:
            self._send(Retiring((), None))
            if (own_handler := self._handlers.get(self._config.kind)) is not None and own_handler.isolated == "reuse":
                logger.info(
                    "extra_worker.recycling", kind=own_handler.kind, reason=reason, jobs=self._claim_loop.jobs_done
                )

    def _ask_for_recycling(self, limit: str) -> None:
        self._vitals.publish_counts_and_rss()  # the parent logs these figures
        self._channel.send(LimitReached(limit))

    async def _open_session(self) -> bool:
        """Open the session, and retry for as long as the database is unreachable; False if a drain begins first."""
        pauses, throttle = RetryDelays(0.05, 2.0), log.LogThrottle(5.0)
        failures = 0
        while not self._draining.begun.is_set():
            try:
                await self._session.open()
                return True
            except DatabaseUnavailable as error:
                reason = error.reason
                throttle.emit(logger.debug, "database.unreachable", reason=reason, slot=self._config.number)
            except Exception as error:
                reason = first_line(error)
                throttle.emit(logger.error, "session.refused", reason=reason, slot=self._config.number)
            failures += 1
            if self._is_extra and failures == _EXTRA_WORKER_ATTEMPTS:
                self._send(BootFailed("", f"it could not open its session: {reason}", no_session=True))
                self._drain("done")
            await wait_at_most(self._draining.begun, pauses.next_s() * (0.5 + jitter.random()))
        return False

    # ---- messages

    def _send(self, message: Message) -> None:
        self._channel.send(message)

    def _send_settlement(self, run: Run) -> None:
        item = settlement_of(run, Backoff(self._settings.retry_base_s, self._settings.retry_cap_s))
        end = item.outcome
        self._send(
            Lingering(run.entry, *run.key, end.event, end.error, end.delay, end.sql_reason, item.base_s, item.cap_s)
        )

    def _report(self, message: Hungry | More) -> None:
        if not self._draining.begun.is_set():
            self._channel.send(message)

    def _on_message(self, message: Message) -> None:
        match message:
            case Wake():
                self._reports.woken()
                for point in message.set_back:
                    if self._marks.serves(point.queue):
                        self._marks.set_back(Lane(point.queue, point.priority), mark_at(point.at_us))
                if message.all_back_to_us is not None:
                    self._marks.set_all_marks_back(mark_at(message.all_back_to_us))
                # The parent is notified for all queues, so claim by id only from a queue that this worker serves.
                job_id = message.job if message.queue is not None and self._marks.serves(message.queue) else None
                if job_id is None or self._jobs.calls:
                    self._pacer.woken()
                self._answer_if_busy()
                self._claim_loop.wake(job_id)
            case Lanes():
                self._marks.publish(
                    [(Lane(mark.queue, mark.priority), Mark(mark_at(mark.at_us), mark.id)) for mark in message.lanes],
                    [Lane(removed.queue, removed.priority) for removed in message.remove],
                )
            case Foreign():
                self._marks.set_foreign_kinds(message.kinds)
            case Offer():
                self._hand_overs.update_offer(message)
                self._claim_loop.note_offer_changed(message)
            case Retire() if message.limit == STUCK_THREAD and not self._is_extra:
                if self._is_in_service():
                    self._executor.stop_starting("retiring")
                    self._retire(STUCK_THREAD)
            case Resume():
                self._resume()
            case Retire():
                self._limits.mark_reached(message.limit)
                self._limits.tick(len(self._jobs.running))
            case TakeOver():
                if self._config.role is Role.SUSPECT and self._limits.has_any:
                    self._send(Retiring((), None))  # the parent does not know the limits of Celery
                elif self._hooks.lazy.has_failed:
                    self._send(Retiring((), None))
                if self._leftovers is not None:
                    self._leftovers.begin_run()
                if self._fitness is not None:
                    self._fitness.begin_run()
                if self._forwarding_link is not None:
                    self._forwarding_link.note_call(message.call)
                self._claim_loop.take_over(message)
            case QueryAnswer() if self._forwarding_link is not None:
                self._forwarding_link.answered(message)
            case HandedOver():
                self._lending.handed_over(message.call, message.jobs)
            case Lent():
                self._lending.lend(message.call)
            case CallEnded():
                self._lending.loan_ended(message.call)
            case Slots():
                self._executor.set_slots(message.count)
                self._vitals.has_slots = message.count > 0
            case CancelJob():
                run = self._claim_loop.cancel(message.job_id, message.token)
                if run is not None:
                    logger.info("job.cancelling", **run.log_fields())
            case HandBack():
                self._executor.release_queue(message.queue)
            case Isolate():
                self._isolate_task = asyncio.get_running_loop().create_task(self._isolate(message))
            case Fence():
                self._executor.fence()
            case Drain():
                self._drain(message.reason, message.deadline)
            case Stop():
                self._draining.fenced |= message.fenced
                self._drain("stop", time.monotonic() if message.now else None)
            case _:
                self._features.on_message(message)

    def _answer_if_busy(self) -> None:
        """Let the parent wake another worker at once if this one cannot take every job now."""
        jobs = self._jobs
        if jobs.concurrency and not (jobs.calls or jobs.pause_reasons):
            self._counts.woken()
        elif (plan := self._claim_loop.plan()) is None:
            self._reports.full()
        elif plan.held is not None:
            self._reports.paced()
        else:
            self._counts.woken()

    async def _isolate(self, request: Isolate) -> None:
        self._channel.send(await isolate(self._executor, self._claim_loop, here=request.here))

    def _parent_gone(self) -> None:
        """Drain, because the parent has died. This worker renews its own lease meanwhile."""
        if self._forwarding_link is not None:
            self._forwarding_link.parent_gone()
        self._orphan_task = asyncio.get_running_loop().create_task(
            keep_alive(self._new_link("pg-supervisor orphan"), self._session, self._settings)
        )
        logger.error(
            "parent.lost", slot=self._config.number, did="released the waiting jobs; exits when the running ones end"
        )
        self._drain("parent_lost")

    def _drain(self, reason: str, deadline: float | None = None) -> None:
        self._draining.request(reason, deadline)
        if not self._draining.begun.is_set():
            (logger.debug if reason == "done" else logger.info)(
                "worker.draining",
                slot=self._config.number,
                reason=reason,
                running=len(self._jobs.running),
                unstarted=len(self._jobs.backlog),
                deadline_in_s=round(self.left_s, 1),
            )
            self._board.set_header(state=WorkerState.DRAINING)
            self._stop_claiming()
            self._draining.begun.set()
            self._start_hooks.interrupt()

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

    async def _shut_down(self, claim_loop: asyncio.Task[None], link: Link, pools: HandlerPools) -> int:
        drain = self._draining
        drained = await drain.end_jobs(self._executor, self._claim_loop, claim_loop, self._session)
        await self._hooks.stop(lambda: drain.left_s)
        self._counts.flush_samples()
        self._board.set_header(state=WorkerState.DRAINED)
        self._channel.send(drained if self._leftovers is None else replace(drained, threads=self._leftovers.threads()))
        await self._channel.flush(0.5)
        if self._executor.active_runs():
            drain.log_interrupted(self._executor)
        elif not self._jobs.running:
            await close_quietly(pools.close())
        await close_quietly(link.close())
        await self._features.close(drain.flush_timeout_s)
        self._traces.stop(drain.flush_timeout_s)
        return exit_codes.CUT if drained.interrupted else exit_codes.OK

    # ---- housekeeping

    def _main_link(self, own_handler: Handler[...] | None) -> Link:
        if self._config.role is not Role.ISOLATED or (own_handler is not None and own_handler.isolated == "reuse"):
            return self._new_link(_LINK_NAME)
        link = ForwardingLink(self._config.database_url, self._settings, name=_LINK_NAME, send=self._send)
        self._links.append(link)
        self._forwarding_link = link
        return link

    def _new_link(self, name: str) -> Link:
        link = Link.from_settings(self._config.database_url, self._settings, name=name)
        self._links.append(link)
        return link

    async def _tick(self) -> None:
        """Give each component its regular turn."""
        while True:
            self._vitals.tick()
            if self._jobs.running or self._freezes.is_sampling:
                self._freezes.tick()
            if (gevent_problem := gevent_check.problem()) is not None:
                self._replace_worker(gevent_problem)
            self._check_stuck_threads()
            self._retire_if_idle()
            self._counts.tick()
            self._executor.tick()
            self._claim_loop.tick()
            self._progress.tick()
            self._features.tick(self._jobs.running)
            await asyncio.sleep(_TICK_S)
