"""The pool of worker processes. Each regular worker has a number, which its replacement inherits.

    spawn --------> starting --> ready --> ... --> exited
                                                     |-- recover its jobs   (crash_recovery.py)
                                                     '-- restart            (by the rules in worker_states.py)

Log lines and stored reports call this number `slot`. That name is public, so it stays.

Extra workers get higher numbers, and are not restarted. A retired worker keeps its number until it exits.

Always true: at most one regular worker has each number. A restart never waits for the database: the replacement is
forked at once, while the recovery is retried until it succeeds.

A crashed worker restarts immediately while its restart budget lasts, and then with exponential backoff, indefinitely.
Failed starts also back off, and a supervisor that never had a ready worker eventually exits.

Elsewhere: one worker (worker_process.py); failed starts (failed_starts.py); how long a worker may stay in a state
(stuck_workers.py); what happens to its jobs (crash_policy.py, crash_recovery.py); when a worker is replaced before it
dies (recycling.py); when extra workers start (extra_workers.py); why a worker has died (deaths.py).
"""

import asyncio
import itertools
import logging
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.metrics import clear_gauges, metrics, register_labels
from supervisor.core.model.batch import MAX_BATCH
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.runtime.platform import processes
from supervisor.core.settings import Settings
from supervisor.errors import HandlersFailed, SettingsInvalid
from supervisor.service.parent.workers.processes.drain_deadlines import DrainDeadlines
from supervisor.service.parent.workers.processes.failed_starts import FailedStarts
from supervisor.service.parent.workers.processes.fleet_events import FleetEvents
from supervisor.service.parent.workers.processes.restart_backoff import RestartBudget
from supervisor.service.parent.workers.processes.spawning import Spawner, SpawnerLost, SpawnFailed
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessEvent, ProcessState, Restart, restart
from supervisor.service.parent.workers.recovery.crash_policy import Death, blamed_jobs, crashing_kind
from supervisor.service.parent.workers.recovery.crash_recovery import CrashRecovery
from supervisor.service.parent.workers.recovery.deaths import ExitAnalyzer, log_exit, routine_log_level
from supervisor.service.parent.workers.watchdogs.recycling import Recycling
from supervisor.service.parent.workers.watchdogs.recycling_warnings import limit_warnings, usable_memory_bytes
from supervisor.service.parent.workers.watchdogs.stuck_workers import StuckWorkers
from supervisor.service.wire import subprocess_tags
from supervisor.service.wire.hand_over_messages import (
    STUCK_THREAD,
    CallEnded,
    ForwardQuery,
    HandOver,
    Resume,
    Retire,
    Retiring,
    Stuck,
    Takes,
    TookOver,
)
from supervisor.service.wire.messages import (
    BootFailed,
    CompanionWanted,
    Drained,
    Hungry,
    Isolated,
    LimitReached,
    Lingering,
    Message,
    More,
    Ready,
    SettingsUnfit,
    Slots,
    Starting,
)
from supervisor.service.wire.scoreboard_layout import scoreboard_kind
from supervisor.service.wire.worker_config import Role, WorkerConfig

_SPAWN_RETRY_S: Final = 1.0
_BOARD_SLACK: Final = 64 + MAX_BATCH

log = get_logger("fleet")


class Fleet(FleetEvents):
    """All workers of one parent.

    Args:
        config: Returns the configuration for the worker with a given number.
        link: The connection that recoveries use.
        once_declared: Calls its argument once the handlers' options are stored in the database.
    """

    def __init__(
        self,
        *,
        settings: Settings,
        config: Callable[[int], WorkerConfig],
        spawner: Spawner,
        link: AnyLink,
        metrics_dir: Path,
        once_declared: Callable[[Callable[[], object]], None],
    ) -> None:
        super().__init__()
        self._settings = settings
        self._config = config
        self._spawner = spawner
        self._once_declared = once_declared
        self._metrics_dir = metrics_dir
        self.make_room_to_retire: Callable[[], bool] = lambda: False
        """Makes room for another retired worker if it can, and returns whether there is room."""
        self.board_entries = settings.most_slots + settings.most_prefetched + settings.max_unacked + _BOARD_SLACK
        self._workers: dict[int, WorkerProcess] = {}
        self._extras: list[WorkerProcess] = []
        self._predecessors: dict[int, WorkerProcess] = {}  # retired workers whose replacements are not ready yet
        self._forking: dict[int, Role] = {}  # by identity
        self._spawning = 0
        self._failed_starts = FailedStarts(settings)
        self._last_exit = ""
        self._stuck_workers = StuckWorkers(settings)
        self._forking_since: float | None = None
        self._restart_budgets = defaultdict[int, RestartBudget](lambda: RestartBudget(settings))
        self._tasks: set[asyncio.Task[None]] = set()
        self.stopping = False
        self.recycling = Recycling(settings, self._retire, self._resume)
        self.recovery = CrashRecovery(link, settings, metrics_dir, self)
        self._limits_checked = False
        self._exit_analyzer = ExitAnalyzer()
        self._log_throttle = LogThrottle()
        self.interrupted_worker_count = 0
        """How many workers had to exit before their jobs had finished."""
        self._workers_changed = asyncio.Event()

    # ---- current workers

    def live_workers(self) -> list[WorkerProcess]:
        """Return every worker whose process exists."""
        return [worker for worker in (*self._workers.values(), *self._extras) if worker.alive]

    def ready(self) -> list[WorkerProcess]:
        """Return the regular workers that are ready."""
        return [worker for worker in self._workers.values() if worker.state is ProcessState.READY]

    def workers_with_slots(self, number: int) -> list[WorkerProcess]:
        """Return the regular worker with *number*, and its predecessor for as long as that may be reinstated."""
        workers = self._workers.get(number), self._predecessors.get(number)
        return [worker for worker in workers if worker is not None and worker.alive]

    def extra_roles(self) -> list[Role]:
        """Return the role of each extra worker, including those that are being forked."""
        forking = [role for role in self._forking.values() if role is not Role.REGULAR]
        return [worker.role for worker in self._extras] + forking

    @property
    def starting(self) -> int:
        """How many workers are being forked, or are not ready yet."""
        return len(self.starting_roles())

    def starting_roles(self) -> list[Role]:
        """Return the role of each worker that is `starting`."""
        return [
            *self._forking.values(),
            *(worker.role for worker in self.live_workers() if worker.state is ProcessState.STARTING),
        ]

    @property
    def spawner_pid(self) -> int | None:
        """The pid of the fork server."""
        return self._spawner.pid

    def states(self) -> dict[str, int]:
        """Return how many workers are in each state."""
        counts = {str(state): 0 for state in ProcessState if state is not ProcessState.EXITED}
        for worker in self.live_workers():
            counts[worker.state] += 1
        return counts

    # ---- starting

    def start(self) -> None:
        """Start all workers."""
        for number in range(self._settings.processes):
            self._start_task(self._spawn(number, 0.0))

    async def _spawn(self, number: int, delay_s: float, *, start_failed: bool = False) -> None:
        await (self._failed_starts.wait(delay_s) if start_failed else asyncio.sleep(delay_s))
        self._spawning += 1
        try:
            await self._start_worker(number)
        finally:
            self._spawning -= 1
            self._workers_changed.set()

    async def _start_worker(self, number: int) -> None:
        while not self.stopping and number < self._settings.processes:
            try:
                await self._fork(self._reserve_config(number, Role.REGULAR), self.board_entries)
            except SpawnFailed as error:
                await self._spawn_failed(number, error)
            else:
                return

    def start_extra(
        self,
        role: Role,
        kind: str,
        entries: int,
        on_started: Callable[[WorkerProcess | None], None],
        timed_out_hook: str,
    ) -> None:
        """Start an extra worker for jobs of *kind*, with a scoreboard of *entries*.

        *on_started* gets its process, or None if it could not be forked.
        """
        config = replace(self._reserve_config(None, role), kind=kind, timed_out_hook=timed_out_hook)
        self._spawning += 1

        async def start() -> None:
            worker = None
            try:
                worker = await self._fork(config, entries, kind=kind)
            except SpawnFailed as error:
                if not self.stopping:  # else the fleet has ended the fork server itself
                    self.on_extra_failed(str(error), False)
            finally:
                self._spawning -= 1
                self._workers_changed.set()
                on_started(worker)

        self._start_task(start())

    def _reserve_config(self, number: int | None, role: Role) -> WorkerConfig:
        """Return the configuration of a new worker, with an identity that no other has. None means any number."""
        taken = {*self._forking, *(worker.identity for worker in self.live_workers())}
        # The companion has the first number after the workers.
        extra_numbers = itertools.count(self._settings.processes + 1)
        identity = next(
            candidate
            for candidate in itertools.chain(() if number is None else (number,), extra_numbers)
            if candidate not in taken
        )
        self._forking[identity] = role
        return replace(
            self._config(identity if number is None else number),
            settings=self._settings.model_copy(),  # another thread pickles them
            is_first_start=not self._failed_starts.succeeded,
            role=role,
            alias=identity,
        )

    async def _fork(self, config: WorkerConfig, entries: int, **log_fields: str) -> WorkerProcess:
        counted_runs, children = self.recovery.runs_counted_by(config.identity), processes.children_with_orphans()
        self._forking_since = self._forking_since or time.monotonic()
        try:
            spawned = await self._spawner.spawn(config, entries)
        except SpawnerLost as error:
            if not self.stopping:
                self.stopping = True
                self.on_spawner_lost(str(error))
            raise
        finally:
            self._forking_since = None
            del self._forking[config.identity]
        worker = WorkerProcess(
            config,
            spawned,
            on_message=self._handle_message,
            on_exit=self._handle_exit,
            on_overdue=lambda worker, kind: self.on_culprit(worker, kind, "timeout", []),
        )
        worker.initial_run_count, worker.earlier_children = counted_runs, children
        if config.role is Role.REGULAR:
            self._workers[config.number] = worker
            log.info("worker.started", slot=worker.number, pid=worker.pid)
        else:
            self._extras.append(worker)
            log.log(
                routine_log_level(worker),
                "extra_worker.started",
                slot=worker.number,
                pid=worker.pid,
                role=config.role,
                **log_fields,
            )
        self.recycling.note_started(worker)
        self.on_started(worker)
        if self.stopping:  # the drain began while it was being forked
            worker.stop_now("drain")
        return worker

    def _may_retire(self, worker: WorkerProcess) -> bool:
        return not self.stopping and worker.state is not ProcessState.KILLED and self.make_room_to_retire()

    def _retire(self, worker: WorkerProcess) -> bool:
        """Make *worker* an extra worker and start its replacement, if there is room. Return whether there was."""
        if not self._may_retire(worker):
            return False
        self._predecessors[worker.number] = self._workers.pop(worker.number)
        self._extras.append(worker)
        worker.role = Role.RETIRED
        worker.send(Slots(0))
        log.info("worker.retired", slot=worker.number, pid=worker.pid, running=worker.load)
        metrics().restarts.labels(worker.stop_reason or "recycle").inc()
        self._start_task(self._spawn(worker.number, 0.0))
        return True

    def _resume(self, worker: WorkerProcess) -> None:
        worker.retiring = False
        worker.send(Resume())
        self.on_resumed(worker)

    def _reinstate(self, number: int, reason: str) -> bool:
        """Undo a retirement whose replacement has failed to start: the two may need the same port, for example."""
        predecessor = self._predecessors.pop(number, None)
        if predecessor is None or not predecessor.alive:
            return False
        self._extras.remove(predecessor)
        self._workers[number], predecessor.role = predecessor, Role.REGULAR
        self.recycling.cancel_retirement(predecessor)
        self.on_extra_failed(reason, True)
        return True

    async def _spawn_failed(self, number: int, error: SpawnFailed) -> None:
        if not self.stopping:  # else the fleet has ended the fork server itself
            delay_s = max(_SPAWN_RETRY_S, self._failed_starts.note_failure())
            self._log_throttle.emit(
                log.error, "worker.spawn_failed", slot=number, reason=str(error), again_in_s=round(delay_s, 2)
            )
            reason = f"{error}; before that, {self._last_exit}" if self._last_exit else str(error)
            if not self._give_up_if_hopeless(reason):
                await self._failed_starts.wait(delay_s)

    def _give_up_if_hopeless(self, reason: str) -> bool:
        """Return whether to stop starting workers. If every start has failed, call `on_give_up`."""
        if self._failed_starts.should_give_up:
            self.stopping = True
            self.on_give_up(
                f"{self._failed_starts.deaths} starts in a row failed and none succeeded; the last one: {reason}"
            )
        return self.stopping

    # ---- messages from workers

    def _handle_message(self, worker: WorkerProcess, message: Message) -> None:
        match message:
            case Starting():
                worker.note_start_hook(message)
            case CompanionWanted():
                worker.celery_tasks = frozenset(message.tasks)
                self.on_companion_wanted()
            case Ready():
                worker.apply_event(ProcessEvent.READY)
                worker.session = message.session
                worker.initial_rss = message.rss
                worker.queues = message.queues
                worker.async_kinds = frozenset(map(scoreboard_kind, message.async_kinds))
                if worker.role is not Role.REGULAR:
                    self.on_extra_ready(worker)
                    return
                self._failed_starts.note_ready()
                self._predecessors.pop(worker.number, None)
                register_labels("kind", message.kinds)
                register_labels("queue", message.queues)
                kinds, mb = len(message.kinds), round(message.rss / 2**20)
                self._once_declared(
                    lambda: log.info("worker.ready", slot=worker.number, pid=worker.pid, kinds=kinds, birth_mb=mb)
                )
                self._warn_of_odd_limits(worker)
                self.on_ready(worker, message)
            case Hungry() if not worker.retiring and worker.role is Role.REGULAR:
                self.on_hungry(worker, message)
            case More():
                self.on_full_claim(worker)
            case Isolated():
                self.on_isolated(worker, message)
            case Lingering():
                worker.lingering[message.entry] = message
            case LimitReached():
                self.recycling.recycle_at_limit(worker, message.limit)
            case Stuck() if self._may_retire(worker):
                worker.send(Retire(STUCK_THREAD))
            case Retiring():
                worker.retiring, worker.hungry = True, False
                self.on_hand_over(worker, message)
                if worker.role is Role.REGULAR and worker.alive:
                    self.recycling.retiring(worker, message.limit)
            case HandOver() | TookOver() | Takes() | CallEnded():
                self.on_hand_over(worker, message)
            case ForwardQuery():
                self.on_forward(worker, message)
            case Drained():
                worker.has_closed_session, worker.leftover_threads = message.closed, message.threads
                log.log(
                    routine_log_level(worker),
                    "worker.drained",
                    slot=worker.number,
                    finished=message.finished,
                    released=message.released,
                    interrupted=message.interrupted,
                )
            case SettingsUnfit():
                worker.has_unfit_settings = True
                self._adopt_or_refuse(message)
            case BootFailed():
                worker.boot_failure = message
            case _:
                pass

    def _adopt_or_refuse(self, unfit: SettingsUnfit) -> None:
        """Each worker that was started with the old number of processes reports this too, and exits."""
        if unfit.problems:
            self.stopping = True
            self.on_refused(SettingsInvalid(list(unfit.problems)))
        elif "processes" not in self._settings.model_fields_set:
            missing_numbers = range(self._settings.processes, unfit.processes)
            self._settings.adopt_processes(unfit.processes)
            log.info("workers.resized", processes=unfit.processes, reason="the Celery application's settings")
            self.on_resized()
            for number in missing_numbers:
                self._start_task(self._spawn(number, 0.0))

    def _warn_of_odd_limits(self, worker: WorkerProcess) -> None:
        if not self._limits_checked:
            self._limits_checked = True
            for text in limit_warnings(self._settings, initial_rss=worker.initial_rss, memory=usable_memory_bytes()):
                log.warning("limits.odd", reason=text)

    # ---- exits

    def _handle_exit(self, worker: WorkerProcess, code: int | None) -> None:
        # Kill its subprocesses first: a job must not run again while those of its previous run are still alive.
        # The search reads every process of the machine, which is too much for the routine end of an isolated run.
        tags = subprocess_tags.worker_tags(self._config(worker.number).parent, worker.identity)
        is_routine = worker.stop_reason == "done" and code == exit_codes.OK
        may_have_left_any = not is_routine or processes.may_have_new_orphans(worker.earlier_children)
        if may_have_left_any and (pids := subprocess_tags.kill(tags)):
            log.info("programs.ended", slot=worker.number, pids=pids[:20], reason="their worker has died")
        board = worker.snapshot()
        death, orderly = self._exit_analyzer.examine(worker, board, code)
        if worker in self._extras:
            self._extras.remove(worker)
        self.on_gone(worker)
        clear_gauges(self._metrics_dir, f"w{worker.identity}")
        self.recycling.note_exit(worker)
        if orderly and code == exit_codes.CUT and self.stopping:
            self.interrupted_worker_count += 1
        if (
            worker.role.runs_alone
            and worker.has_closed_session
            and board.session == worker.session
            and not board.entries
        ):
            asyncio.get_running_loop().call_soon(worker.close)  # a recovery and its sweeps would cost more than the run
        else:
            self._start_task(self.recovery.run(worker, board, death))
        if (kind := crashing_kind(board, death)) is not None:
            self.on_culprit(worker, kind, "timeout" if death.frozen else "crash", blamed_jobs(board, death))
        if worker.role is Role.REGULAR:
            self._restart(worker, code, death, orderly)
        else:
            self._handle_extra_exit(worker, code, death)
        self.recycling.recycle_due_workers()
        self._workers_changed.set()

    def _handle_extra_exit(self, worker: WorkerProcess, code: int | None, death: Death) -> None:
        if not worker.session:
            if not self.stopping and worker.in_lazy_hook:
                has_timed_out = worker.stop_reason == "start" or (worker.stop_reason is None and code == exit_codes.OK)
                self.on_lazy_hook_failed(worker, death.why, has_timed_out)
            elif not self.stopping:
                no_session = worker.boot_failure is not None and worker.boot_failure.no_session
                self.on_extra_failed(death.why, not no_session and code != -signal.SIGKILL)
            return
        is_routine = death.stop_reason not in (None, "fault") and code == exit_codes.OK
        if is_routine:
            level = routine_log_level(worker)
        else:
            level = logging.WARNING if death.stop_reason in (None, "fault") else logging.INFO
        log_exit(level, worker, code, death, death.trace, role=worker.role)
        if worker.role is not Role.RETIRED and death.stop_reason not in ("done", "drain"):  # `_retire` has counted
            metrics().restarts.labels(death.stop_reason or "crash").inc()

    def _restart(self, worker: WorkerProcess, code: int | None, death: Death, orderly: bool) -> None:
        if worker.has_unfit_settings:
            self._start_task(self._spawn(worker.number, 0.0))
            return
        action = restart(code, death.stop_reason, orderly=orderly)
        trace = death.trace
        failure = worker.boot_failure.traceback if worker.boot_failure is not None else ""
        if action is Restart.STOP_SERVICE and self._failed_starts.succeeded:
            # The import worked before, so something that it needs, such as a database, is temporarily down.
            self._spawner.end()  # it may remember the failed import; the next one tries again
            action, trace = Restart.WITHIN_BUDGET, failure or trace
        if action is Restart.STOP_SERVICE:
            self.on_fatal(HandlersFailed(", ".join(self._settings.modules), failure or death.why))
            return
        if self.stopping:
            return
        delay, start_failed = 0.0, not worker.session
        if start_failed and self._reinstate(worker.number, death.why):
            return
        if action is Restart.WITHIN_BUDGET:
            delay = self._failed_starts.note_failure() if start_failed else self._restart_budgets[worker.number].delay()
        level = logging.WARNING if action is Restart.WITHIN_BUDGET else logging.INFO
        log_exit(level, worker, code, death, trace, restart_in_s=round(delay, 2))
        metrics().restarts.labels(death.stop_reason or ("crash" if action is Restart.WITHIN_BUDGET else "exit")).inc()
        self._last_exit = death.why
        if not (start_failed and self._give_up_if_hopeless(death.why)):
            self._start_task(self._spawn(worker.number, delay, start_failed=start_failed))

    # ---- stopping and replacing

    async def drain(self, deadlines: DrainDeadlines) -> None:
        """Ask all workers to exit, and kill those that miss their *deadlines*. Returns when all have exited."""
        self.stopping = True
        for worker in self.live_workers():
            worker.drain(deadlines.common, "drain")
        has_hurried = False
        while self._spawning or self.live_workers():
            self._workers_changed.clear()
            if not self.live_workers():
                self._spawner.end()  # any worker that it still forks is not needed
            if deadlines.is_hurried and not has_hurried:
                has_hurried = True
                for worker in self.live_workers():
                    worker.stop_now("drain")
            for worker in deadlines.overdue(self.live_workers()):
                log.error(
                    "worker.killed",
                    slot=worker.number,
                    pid=worker.pid,
                    reason="it was still running at the drain deadline",
                )
                self.interrupted_worker_count += 1
                worker.kill("drain")
            await wait_at_most(self._workers_changed, 0.05)

    def close(self) -> None:
        """End the fork server: no more workers are needed."""
        self._spawner.end()

    def recycle(self) -> None:
        """Recycle workers that are past a limit."""
        if not self.stopping:
            self.recycling.check([worker for worker in self.live_workers() if worker.state is ProcessState.READY])

    def kill_stuck_workers(self, *, database_unreachable: bool) -> None:
        """Kill workers that are stuck in one state for too long."""
        self._stuck_workers.check(self.live_workers(), database_away=database_unreachable, stopping=self.stopping)
        self._stuck_workers.warn_if_fork_is_slow(self._forking_since)

    def _start_task(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("fleet.task_failed", error=repr(error), exc_info=error)
