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
import signal
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.errors import HandlersFailed
from supervisor.metrics import clear_gauges, metrics, register_labels
from supervisor.model.batch import MAX_BATCH
from supervisor.parent.workers.processes.failed_starts import FailedStarts
from supervisor.parent.workers.processes.fleet_events import FleetEvents
from supervisor.parent.workers.processes.restart_backoff import RestartBudget
from supervisor.parent.workers.processes.spawning import Spawner, SpawnFailed
from supervisor.parent.workers.processes.worker_process import WorkerProcess
from supervisor.parent.workers.processes.worker_states import Happened, ProcessState, Restart, restart
from supervisor.parent.workers.recovery.crash_policy import Death, crashing_kind
from supervisor.parent.workers.recovery.crash_recovery import CrashRecovery
from supervisor.parent.workers.recovery.deaths import Autopsy, log_exit, routine_level
from supervisor.parent.workers.watchdogs.recycling import Recycling
from supervisor.parent.workers.watchdogs.recycling_warnings import memory_there_is, senseless
from supervisor.parent.workers.watchdogs.stuck_workers import StuckWorkers
from supervisor.runtime import exit_codes
from supervisor.runtime.clock import remaining
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.stop_budget import KILL_AFTER_DRAIN_S
from supervisor.settings import Settings
from supervisor.wire import program_marks
from supervisor.wire.hand_over_messages import CallEnded, HandOver, Retiring, Takes, TookOver
from supervisor.wire.messages import (
    BootFailed,
    CompanionWanted,
    Drained,
    Hungry,
    Isolated,
    LimitReached,
    Message,
    More,
    Ready,
    Slots,
    Starting,
)
from supervisor.wire.scoreboard_layout import kind_on_board
from supervisor.wire.worker_config import Role, WorkerConfig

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
        link: Caller,
        metrics_dir: Path,
        once_declared: Callable[[Callable[[], object]], None],
    ) -> None:
        super().__init__()
        self._settings = settings
        self._config = config
        self._spawner = spawner
        self._once_declared = once_declared
        self._metrics_dir = metrics_dir
        self.may_retire: Callable[[], bool] = lambda: False
        """Returns whether there is room for another retired worker."""
        self.entries = settings.most_slots + settings.most_prefetched + settings.max_unacked + _BOARD_SLACK
        self._workers: dict[int, WorkerProcess] = {}
        self._extras: list[WorkerProcess] = []
        self._predecessors: dict[int, WorkerProcess] = {}  # retired workers whose replacements are not ready yet
        self._forking: dict[int, Role] = {}  # by identity
        self._spawning = 0
        self._failed_starts = FailedStarts(settings)
        self._last_exit = ""
        self._overdue = StuckWorkers(settings)
        self._forking_since: float | None = None
        self._budgets = [RestartBudget(settings) for _ in range(settings.processes)]
        self._tasks: set[asyncio.Task[None]] = set()
        self.stopping = False
        self.recycling = Recycling(settings, self._retire)
        self._recovery = CrashRecovery(
            link,
            settings,
            metrics_dir=metrics_dir,
            on_due=self.on_due,
            on_suspects=self.on_suspects,
            on_culprit=self.on_culprit,
            on_unproven=self.on_unproven,
            on_recovered=self.on_recovered,
        )
        self._limits_seen = False
        self._autopsy = Autopsy()
        self._repeats = LogThrottle()
        self.cut = 0
        """How many workers had to exit before their jobs had finished."""
        self._left = asyncio.Event()

    # ---- current workers

    def living(self) -> list[WorkerProcess]:
        """Return every worker whose process exists."""
        return [worker for worker in (*self._workers.values(), *self._extras) if worker.alive]

    def ready(self) -> list[WorkerProcess]:
        """Return the regular workers that are ready."""
        return [worker for worker in self._workers.values() if worker.state is ProcessState.READY]

    def regular(self, number: int) -> WorkerProcess | None:
        """Return the regular worker with *number*, if its process exists."""
        worker = self._workers.get(number)
        return worker if worker is not None and worker.alive else None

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
            *(worker.role for worker in self.living() if worker.state is ProcessState.STARTING),
        ]

    @property
    def spawner_pid(self) -> int | None:
        """The pid of the fork server."""
        return self._spawner.pid

    def states(self) -> dict[str, int]:
        """Return how many workers are in each state."""
        counts = {str(state): 0 for state in ProcessState if state is not ProcessState.EXITED}
        for worker in self.living():
            counts[worker.state] += 1
        return counts

    @property
    def recovering(self) -> bool:
        """Whether the jobs of a dead worker are still being recovered."""
        return self._recovery.under_way

    # ---- starting

    def start(self) -> None:
        """Start all workers."""
        for number in range(self._settings.processes):
            self._later(self._spawn(number, 0.0))

    async def _spawn(self, number: int, delay_s: float, *, at_birth: bool = False) -> None:
        await (self._failed_starts.wait(delay_s) if at_birth else asyncio.sleep(delay_s))
        self._spawning += 1
        try:
            await self._start_worker(number)
        finally:
            self._spawning -= 1
            self._left.set()

    async def _start_worker(self, number: int) -> None:
        while not self.stopping:
            try:
                await self._fork(self._reserve(number, Role.REGULAR), self.entries)
            except SpawnFailed as error:
                await self._spawn_failed(number, error)
            else:
                return

    def start_extra(
        self, role: Role, kind: str, entries: int, started: Callable[[WorkerProcess | None], None], timed_out_hook: str
    ) -> None:
        """Start an extra worker for jobs of *kind*, with a scoreboard of *entries*.

        *started* gets its process, or None if it could not be forked.
        """
        config = replace(self._reserve(None, role), kind=kind, timed_out_hook=timed_out_hook)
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
                self._left.set()
                started(worker)

        self._later(start())

    def _reserve(self, number: int | None, role: Role) -> WorkerConfig:
        """Return the configuration of a new worker, with an identity that no other has. None means any number."""
        taken = {*self._forking, *(worker.identity for worker in self.living())}
        above = itertools.count(self._settings.processes + 1)  # the companion has the first number after the workers
        identity = next(
            candidate
            for candidate in itertools.chain(() if number is None else (number,), above)
            if candidate not in taken
        )
        self._forking[identity] = role
        return replace(self._config(identity if number is None else number), role=role, alias=identity)

    async def _fork(self, config: WorkerConfig, entries: int, **facts: str) -> WorkerProcess:
        counted = self._recovery.counted_by(config.identity)
        self._forking_since = self._forking_since or time.monotonic()
        try:
            spawned = await self._spawner.spawn(config, entries)
        finally:
            self._forking_since = None
            del self._forking[config.identity]
        worker = WorkerProcess(
            config,
            spawned,
            on_message=self._received,
            on_exit=self._exited,
            on_overdue=lambda worker, kind: self.on_culprit(worker, kind, "timeout"),
        )
        worker.counted_before = counted
        if config.role is Role.REGULAR:
            self._workers[config.number] = worker
            log.info("worker.started", slot=worker.number, pid=worker.pid)
        else:
            self._extras.append(worker)
            log.log(
                routine_level(worker),
                "extra_worker.started",
                slot=worker.number,
                pid=worker.pid,
                role=config.role,
                **facts,
            )
        self.recycling.born(worker)
        self.on_started(worker)
        self._drain_if_stopping(worker)
        return worker

    def _retire(self, worker: WorkerProcess) -> bool:
        """Make *worker* an extra worker and start its replacement, if there is room. Return whether there was."""
        if self.stopping or worker.state is ProcessState.KILLED or not self.may_retire():
            return False
        self._predecessors[worker.number] = self._workers.pop(worker.number)
        self._extras.append(worker)
        worker.role = Role.RETIRED
        worker.tell(Slots(0))
        log.info("worker.retired", slot=worker.number, pid=worker.pid, running=worker.load)
        metrics().restarts.labels(worker.caused or "recycle").inc()
        self._later(self._spawn(worker.number, 0.0))
        return True

    def _reinstate(self, number: int, why: str) -> bool:
        """Undo a retirement whose replacement has failed to start: the two may need the same port, for example."""
        old = self._predecessors.pop(number, None)
        if old is None or not old.alive:
            return False
        self._extras.remove(old)
        self._workers[number], old.role = old, Role.REGULAR
        self.recycling.not_replaced(old)
        self.on_extra_failed(why, True)
        return True

    async def _spawn_failed(self, number: int, error: SpawnFailed) -> None:
        if not self.stopping:  # else the fleet has ended the fork server itself
            delay_s = max(_SPAWN_RETRY_S, self._failed_starts.died())
            self._repeats.tell(
                log.error, "worker.spawn_failed", slot=number, reason=str(error), again_in_s=round(delay_s, 2)
            )
            if not self._gave_up(f"{error}; before that, {self._last_exit}" if self._last_exit else str(error)):
                await self._failed_starts.wait(delay_s)

    def _gave_up(self, why: str) -> bool:
        """Return whether to stop starting workers. If every start has failed, call `on_hopeless`."""
        if self._failed_starts.hopeless:
            self.stopping = True
            self.on_hopeless(
                f"{self._failed_starts.deaths} starts in a row failed and none succeeded; the last one: {why}"
            )
        return self.stopping

    def _drain_if_stopping(self, worker: WorkerProcess) -> None:
        """Drain *worker* if the drain began while it was being forked."""
        if self.stopping:
            worker.stop_now("drain")

    # ---- messages from workers

    def _received(self, worker: WorkerProcess, message: Message) -> None:
        match message:
            case Starting():
                worker.begins_hook(message)
            case CompanionWanted():
                worker.celery_tasks = frozenset(message.tasks)
                self.on_companion_wanted()
            case Ready():
                worker.happened(Happened.READY)
                worker.session = message.session
                worker.birth_rss = message.rss
                worker.queues = message.queues
                worker.async_kinds = frozenset(map(kind_on_board, message.async_kinds))
                if worker.role is not Role.REGULAR:
                    self.on_extra_ready(worker)
                    return
                self._failed_starts.lived()
                self._predecessors.pop(worker.number, None)
                register_labels("kind", message.kinds)
                register_labels("queue", message.queues)
                kinds, mb = len(message.kinds), round(message.rss / 2**20)
                self._once_declared(
                    lambda: log.info("worker.ready", slot=worker.number, pid=worker.pid, kinds=kinds, birth_mb=mb)
                )
                self._say_odd_limits(worker)
                self.on_ready(worker, message)
            case Hungry() if not worker.retiring and worker.role is Role.REGULAR:
                self.on_hungry(worker, message)
            case More():
                self.on_more(worker)
            case Isolated():
                self.on_isolated(worker, message)
            case LimitReached():
                self.recycling.at_limit(worker, message.limit)
            case Retiring():
                worker.retiring, worker.hungry = True, False
                self.on_hand_over(worker, message)
                if worker.role is Role.REGULAR and worker.alive:
                    self.recycling.retiring(worker, message.limit)
            case HandOver() | TookOver() | Takes() | CallEnded():
                self.on_hand_over(worker, message)
            case Drained():
                worker.has_closed, worker.left_threads = message.closed, message.threads
                log.log(
                    routine_level(worker),
                    "worker.drained",
                    slot=worker.number,
                    finished=message.finished,
                    released=message.released,
                    interrupted=message.interrupted,
                )
            case BootFailed():
                worker.boot_failure = message
            case _:
                pass

    def _say_odd_limits(self, worker: WorkerProcess) -> None:
        if not self._limits_seen:
            self._limits_seen = True
            for text in senseless(self._settings, birth_rss=worker.birth_rss, memory=memory_there_is()):
                log.warning("limits.odd", reason=text)

    # ---- exits

    def _exited(self, worker: WorkerProcess, code: int | None) -> None:
        # Kill its subprocesses first: a job must not run again while those of its previous run are still alive.
        if pids := program_marks.kill(program_marks.of_worker(self._config(worker.number).parent, worker.identity)):
            log.info("programs.ended", slot=worker.number, pids=pids[:20], reason="their worker has died")
        board = worker.snapshot()
        death, orderly = self._autopsy.examine(worker, board, code)
        if worker in self._extras:
            self._extras.remove(worker)
        self.on_gone(worker)
        clear_gauges(self._metrics_dir, f"w{worker.identity}")
        self.recycling.gone(worker)
        if orderly and code == exit_codes.CUT and self.stopping:
            self.cut += 1
        if worker.role.runs_alone and worker.has_closed and board.session == worker.session and not board.entries:
            asyncio.get_running_loop().call_soon(worker.close)  # a recovery and its sweeps would cost more than the run
        else:
            self._later(self._recovery.run(worker, board, death))
        if (kind := crashing_kind(board, death)) is not None:
            self.on_culprit(worker, kind, "timeout" if death.frozen else "crash")
        if worker.role is Role.REGULAR:
            self._restart(worker, code, death, orderly)
        else:
            self._extra_exited(worker, code, death)
        self.recycling.take_turns()
        self._left.set()

    def _extra_exited(self, worker: WorkerProcess, code: int | None, death: Death) -> None:
        if not worker.session:
            if not self.stopping and worker.in_lazy_hook:
                has_timed_out = worker.caused == "start" or (worker.caused is None and code == exit_codes.OK)
                self.on_lazy_hook_failed(worker, death.why, has_timed_out)
            elif not self.stopping:
                no_session = worker.boot_failure is not None and worker.boot_failure.no_session
                self.on_extra_failed(death.why, not no_session and code != -signal.SIGKILL)
            return
        is_routine = death.caused not in (None, "fault") and code == exit_codes.OK
        level = routine_level(worker) if is_routine else 30 if death.caused in (None, "fault") else 20
        log_exit(level, worker, code, death, death.trace, role=worker.role)
        if worker.role is not Role.RETIRED and death.caused not in ("done", "drain"):  # `_retire` has counted
            metrics().restarts.labels(death.caused or "crash").inc()

    def _restart(self, worker: WorkerProcess, code: int | None, death: Death, orderly: bool) -> None:
        what = restart(code, death.caused, orderly=orderly)
        trace = death.trace
        failure = worker.boot_failure.traceback if worker.boot_failure is not None else ""
        if what is Restart.STOP_SERVICE and self._failed_starts.succeeded:
            # The import worked before, so something that it needs, such as a database, is temporarily down.
            self._spawner.end()  # it may remember the failed import; the next one tries again
            what, trace = Restart.WITHIN_BUDGET, failure or trace
        if what is Restart.STOP_SERVICE:
            self.on_fatal(HandlersFailed(", ".join(self._settings.modules), failure or death.why))
            return
        if self.stopping:
            return
        delay, at_birth = 0.0, not worker.session
        if at_birth and self._reinstate(worker.number, death.why):
            return
        if what is Restart.WITHIN_BUDGET:
            delay = self._failed_starts.died() if at_birth else self._budgets[worker.number].delay()
        log_exit(30 if what is Restart.WITHIN_BUDGET else 20, worker, code, death, trace, restart_in_s=round(delay, 2))
        metrics().restarts.labels(death.caused or ("crash" if what is Restart.WITHIN_BUDGET else "exit")).inc()
        self._last_exit = death.why
        if not (at_birth and self._gave_up(death.why)):
            self._later(self._spawn(worker.number, delay, at_birth=at_birth))

    # ---- stopping and replacing

    async def drain(self, deadline: Callable[[], float], reason: str) -> None:
        """Ask all workers to exit by *deadline*, which may be moved earlier. Returns when all have exited."""
        self.stopping = True
        for worker in self.living():
            worker.drain(deadline(), reason)
        sent = deadline()
        while self._spawning or self.living():
            self._left.clear()
            if not self.living():
                self._spawner.end()  # any worker that it still forks is not needed
            if deadline() < sent:
                sent = deadline()
                for worker in self.living():
                    worker.drain(sent, reason)
            if remaining(sent + KILL_AFTER_DRAIN_S) <= 0:
                for worker in self.living():
                    if worker.state is ProcessState.KILLED:
                        continue
                    log.error(
                        "worker.killed",
                        slot=worker.number,
                        pid=worker.pid,
                        reason="it was still running at the drain deadline",
                    )
                    self.cut += 1
                    worker.kill(reason)
            try:
                async with asyncio.timeout(0.05):
                    await self._left.wait()
            except TimeoutError:
                continue

    async def settle_down(self, timeout_s: float) -> bool:
        """Wait until all recoveries have ended. Returns False if *timeout_s* passed first."""
        return await self._recovery.wait(timeout_s)

    def close(self) -> None:
        """End the fork server: no more workers are needed."""
        self._spawner.end()

    def recycle(self) -> None:
        """Recycle workers that are past a limit."""
        if not self.stopping:
            self.recycling.look([worker for worker in self.living() if worker.state is ProcessState.READY])

    def keep_limits(self, *, database_away: bool) -> None:
        """Kill workers that are stuck in one state for too long."""
        self._overdue.look(self.living(), database_away=database_away, stopping=self.stopping)
        self._overdue.forking(self._forking_since)

    def _later(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("fleet.task_failed", error=repr(error), exc_info=error)
