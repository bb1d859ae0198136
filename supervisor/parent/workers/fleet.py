"""The pool of worker processes. Each worker has a number, which its replacement inherits.

    spawn --------> starting --> ready --> ... --> exited
                                                     |-- recover its jobs   (crash_recovery.py)
                                                     '-- restart            (by the rules in worker_states.py)

Log lines and stored reports call this number `slot`. That name is public, so it stays.

Always true: at most one living worker has each number. A restart never waits for the database: the replacement is
forked at once, while the recovery is retried until it succeeds.

A crashed worker restarts immediately while its restart budget lasts, and then with exponential backoff, indefinitely.
Failed starts also back off, and a supervisor that never had a ready worker eventually exits.

Elsewhere: one worker (worker_process.py); failed starts (failed_starts.py); how long a worker may stay in a state
(stuck_workers.py); what happens to its jobs (crash_policy.py, crash_recovery.py); when a worker is replaced before it
dies (recycling.py).
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.errors import HandlersFailed
from supervisor.metrics import clear_gauges, metrics, register_labels
from supervisor.model.batch import MAX_BATCH
from supervisor.parent.workers.crash_policy import Death
from supervisor.parent.workers.crash_recovery import CrashRecovery
from supervisor.parent.workers.exit_reasons import OUT_OF_MEMORY, death_word, say_death
from supervisor.parent.workers.failed_starts import FailedStarts
from supervisor.parent.workers.recycling import Recycling
from supervisor.parent.workers.recycling_warnings import memory_there_is, senseless
from supervisor.parent.workers.restart_backoff import RestartBudget
from supervisor.parent.workers.spawning import Spawner, SpawnFailed
from supervisor.parent.workers.stuck_workers import StuckWorkers
from supervisor.parent.workers.worker_process import WorkerProcess
from supervisor.parent.workers.worker_states import Happened, ProcessState, Restart, restart
from supervisor.runtime import exit_codes
from supervisor.runtime.callbacks import Callbacks
from supervisor.runtime.clock import remaining
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.runtime.platform.cgroup import oom_kills
from supervisor.runtime.stop_budget import KILL_AFTER_DRAIN_S
from supervisor.settings import Settings
from supervisor.wire import program_marks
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
    Starting,
)
from supervisor.wire.scoreboard import WorkerState
from supervisor.wire.worker_config import WorkerConfig

_SPAWN_RETRY_S: Final = 1.0
_BOARD_SLACK: Final = 64 + MAX_BATCH
# These series start at 0, because Prometheus sees no increase in a series that begins at 1.
_DEATHS: Final = ("SIGKILL", "SIGSEGV", "SIGABRT", "SIGBUS", "exit")

log = get_logger("fleet")


class Fleet:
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
        self._settings = settings
        self._config = config
        self._spawner = spawner
        self._once_declared = once_declared
        self._metrics_dir = metrics_dir
        self.on_started: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker whose process has just started."""
        self.on_ready: Callbacks[[WorkerProcess, Ready]] = Callbacks()
        """Called with a worker that became ready, and its message about its handlers."""
        self.on_hungry: Callbacks[[WorkerProcess, Hungry]] = Callbacks()
        """Called with a worker that has room for more jobs and found none."""
        self.on_more: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker that claimed all it could take."""
        self.on_isolated: Callbacks[[WorkerProcess, Isolated]] = Callbacks()
        """Called with a worker and its answer to Isolate."""
        self.on_gone: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker whose process has ended."""
        self.on_due: Callbacks[[float]] = Callbacks()
        """Called with the seconds until a job of a dead worker is due again."""
        self.on_suspects: Callbacks[[float, bool]] = Callbacks()
        """Called with the seconds until a suspect is due, and whether its worker also had interrupted jobs."""
        self.on_recovered: Callbacks[[]] = Callbacks()
        """Called when the jobs of a dead worker have been recovered."""
        self.on_fatal: Callbacks[[HandlersFailed]] = Callbacks()
        """Called when the handlers cannot be imported, so that no worker can run."""
        self.on_hopeless: Callbacks[[str]] = Callbacks()
        """Called with the reason if no worker has ever become ready and the fleet gives up."""
        self.on_companion_wanted: Callbacks[[]] = Callbacks()
        """Called by each new worker whose handlers need a companion process."""
        self.entries = settings.most_slots + settings.most_prefetched + settings.max_unacked + _BOARD_SLACK
        self._workers: dict[int, WorkerProcess] = {}
        self._spawning = 0
        self._births = FailedStarts(settings)
        self._last_exit = ""
        self._overdue = StuckWorkers(settings)
        self._forking_since: float | None = None
        self._budgets = [RestartBudget(settings) for _ in range(settings.processes)]
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopping = False
        self._recycling = Recycling(settings)
        self._recovery = CrashRecovery(
            link,
            settings,
            metrics_dir=metrics_dir,
            on_due=self.on_due,
            on_suspects=self.on_suspects,
            on_recovered=self.on_recovered,
        )
        self._limits_seen = False
        self._ooms = oom_kills()
        for word in _DEATHS:
            metrics().crashes.labels(word)
        self._repeats = LogThrottle()
        self.cut = 0
        """How many workers had to exit before their jobs had finished."""
        self._left = asyncio.Event()

    # ---- current workers

    def living(self) -> list[WorkerProcess]:
        """Return every worker whose process exists."""
        return [worker for worker in self._workers.values() if worker.alive]

    def ready(self) -> list[WorkerProcess]:
        """Return the workers that take jobs."""
        return [worker for worker in self._workers.values() if worker.state is ProcessState.READY]

    def expecting(self) -> bool:
        """Return whether a worker is being started."""
        return self._spawning > 0 or any(worker.state is ProcessState.STARTING for worker in self._workers.values())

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
        await (self._births.wait(delay_s) if at_birth else asyncio.sleep(delay_s))
        self._spawning += 1
        try:
            await self._start_worker(number)
        finally:
            self._spawning -= 1
            self._left.set()

    async def _start_worker(self, number: int) -> None:
        while not self._stopping:
            counted = self._recovery.counted_by(number)
            self._forking_since = self._forking_since or time.monotonic()
            try:
                spawned = await self._spawner.spawn(self._config(number), self.entries)
            except SpawnFailed as error:
                self._forking_since = None
                await self._spawn_failed(number, error)
                continue
            self._forking_since = None
            worker = WorkerProcess(number, spawned, on_message=self._received, on_exit=self._exited)
            worker.counted_before = counted
            self._workers[number] = worker
            self._recycling.born(worker)
            self.on_started(worker)
            log.info("worker.started", slot=number, pid=worker.pid)
            self._drain_if_stopping(worker)
            return

    async def _spawn_failed(self, number: int, error: SpawnFailed) -> None:
        if not self._stopping:  # else the fleet has ended the fork server itself
            delay_s = max(_SPAWN_RETRY_S, self._births.died())
            self._repeats.tell(
                log.error, "worker.spawn_failed", slot=number, reason=str(error), again_in_s=round(delay_s, 2)
            )
            if not self._gave_up(f"{error}; before that, {self._last_exit}" if self._last_exit else str(error)):
                await self._births.wait(delay_s)

    def _gave_up(self, why: str) -> bool:
        """Return whether to stop starting workers. If every start has failed, call `on_hopeless`."""
        if self._births.hopeless:
            self._stopping = True
            self.on_hopeless(f"{self._births.deaths} starts in a row failed and none succeeded; the last one: {why}")
        return self._stopping

    def _drain_if_stopping(self, worker: WorkerProcess) -> None:
        """Drain *worker* if the drain began while it was being forked."""
        if self._stopping:
            worker.stop_now("drain")

    # ---- messages from workers

    def _received(self, worker: WorkerProcess, message: Message) -> None:
        match message:
            case Starting():
                worker.start_hook = message
            case CompanionWanted():
                self.on_companion_wanted()
            case Ready():
                worker.happened(Happened.READY)
                self._births.lived()
                worker.session = message.session
                worker.birth_rss = message.rss
                worker.queues = message.queues
                register_labels("kind", message.kinds)
                register_labels("queue", message.queues)
                kinds, mb = len(message.kinds), round(message.rss / 2**20)
                self._once_declared(
                    lambda: log.info("worker.ready", slot=worker.number, pid=worker.pid, kinds=kinds, birth_mb=mb)
                )
                self._say_odd_limits(worker)
                self.on_ready(worker, message)
            case Hungry():
                self.on_hungry(worker, message)
            case More():
                self.on_more(worker)
            case Isolated():
                self.on_isolated(worker, message)
            case LimitReached():
                self._recycling.at_limit(worker, message.limit)
            case Drained():
                log.info(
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
        if pids := program_marks.kill(program_marks.of_worker(self._config(worker.number).parent, worker.number)):
            log.info("programs.ended", slot=worker.number, pids=pids[:20], reason="their worker has died")
        board = worker.snapshot()
        # A handler can call os._exit with any code, so only the state on the scoreboard proves an orderly exit.
        orderly = board.state is WorkerState.DRAINED or (
            code == exit_codes.CONFIG and board.state is WorkerState.STARTING
        )
        caused = worker.caused if orderly or worker.state is ProcessState.KILLED else None
        if orderly and caused is None:
            # The worker got a signal from outside and drained, or its own code failed.
            caused = "drain" if code in (exit_codes.OK, exit_codes.CUT) else "fault"
        ahead = caused == OUT_OF_MEMORY and not orderly
        if ahead:
            caused = None  # treated like the kernel's kill that it prevented
        worker.gone()
        self.on_gone(worker)
        clear_gauges(self._metrics_dir, f"w{worker.number}")
        self._recycling.gone(worker)
        ooms = oom_kills()
        why = say_death(worker.number, worker.pid, code, oom=ooms > self._ooms, ahead=ahead)
        if worker.boot_failure is not None and worker.boot_failure.reason:
            why += f": {worker.boot_failure.reason}"
        death = Death(why, caused, worker.board.fault(), worker.last_stacks)
        self._ooms = ooms
        if orderly and code == exit_codes.CUT and self._stopping:
            self.cut += 1
        if caused is None or caused == "fault":
            metrics().crashes.labels(death_word(code)).inc()
        self._later(self._recovery.run(worker, board, death))
        self._restart(worker, code, death, orderly)
        self._recycling.take_turns()
        self._left.set()

    def _restart(self, worker: WorkerProcess, code: int | None, death: Death, orderly: bool) -> None:
        what = restart(code, death.caused, orderly=orderly)
        trace = death.trace
        failure = worker.boot_failure.traceback if worker.boot_failure is not None else ""
        if what is Restart.STOP_SERVICE and self._births.succeeded:
            # The import worked before, so something that it needs, such as a database, is temporarily down.
            self._spawner.end()  # it may remember the failed import; the next one tries again
            what, trace = Restart.WITHIN_BUDGET, failure or trace
        if what is Restart.STOP_SERVICE:
            self.on_fatal(HandlersFailed(", ".join(self._settings.modules), failure or death.why))
            return
        if self._stopping:
            return
        delay, at_birth = 0.0, not worker.session
        if what is Restart.WITHIN_BUDGET:
            delay = self._births.died() if at_birth else self._budgets[worker.number].delay()
        log.log(
            30 if what is Restart.WITHIN_BUDGET else 20,
            "worker.exited",
            slot=worker.number,
            pid=worker.pid,
            code=code,
            why=death.why,
            caused=death.caused,
            restart_in_s=round(delay, 2),
            **({"traceback": trace} if trace else {}),
        )
        metrics().restarts.labels(death.caused or ("crash" if what is Restart.WITHIN_BUDGET else "exit")).inc()
        self._last_exit = death.why
        if not (at_birth and self._gave_up(death.why)):
            self._later(self._spawn(worker.number, delay, at_birth=at_birth))

    # ---- stopping and replacing

    async def drain(self, deadline: Callable[[], float], reason: str) -> None:
        """Ask all workers to exit by *deadline*, which may be moved earlier. Returns when all have exited."""
        self._stopping = True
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
        if not self._stopping:
            self._recycling.look(self.ready())

    def keep_limits(self, *, database_away: bool) -> None:
        """Kill workers that are stuck in one state for too long."""
        self._overdue.look(self.living(), database_away=database_away, stopping=self._stopping)
        self._overdue.forking(self._forking_since)

    def _later(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("fleet.task_failed", error=repr(error), exc_info=error)
