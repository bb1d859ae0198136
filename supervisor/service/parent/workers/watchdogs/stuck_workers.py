"""Kills workers that are stuck in one state for too long.

    state       limit                                        what is done
    starting    60 s once its loop runs, else 120 s; each    killed, with a trace of its threads; another is started
                start hook of the application: its timeout
    ready       60 s with a stalled loop and no running job  killed; the jobs it had claimed are queued again
    draining    the drain timeout, and a few seconds, from   killed; the jobs it ran are queued again, uncharged
                the end of its last protected run
    killed      5 s                                          killed again, and logged each time

The fork server has its own timeouts (spawning.py). This module only logs that it is slow.

Always true: time during a database outage does not count, since workers wait for the database. Neither does time in
which the parent itself was stopped.

Elsewhere: workers whose jobs are past their deadlines or block the loop (timeout_watchdog.py).
"""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.stop_budget import KILL_AFTER_DRAIN_S
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.wire.messages import Starting
from supervisor.service.wire.scoreboard import WorkerState

START_S: Final = 60.0
IMPORT_S: Final = 120.0
STUCK_S: Final = 60.0
EXIT_GRACE_S: Final = 5.0
KILL_TIMEOUT_S: Final = 5.0
LOG_S: Final = 15.0  # a start that takes this long is logged
_PARENT_STOPPED_S: Final = 2.0  # a longer gap between two checks means that the parent was stopped
_SLOW_HANDLERS: Final = (
    "a module of SUPERVISOR_HANDLERS takes long to import, or hangs",
    "do not wait for a network, a lock or an answer at the top level of these modules",
)
_SLOW_CELERY: Final = (
    "the Celery application takes long to import, or a receiver of celeryd_init or worker_init has not returned",
    "nothing, if the application is just large. Otherwise check what its import and these receivers wait for",
)

log = get_logger("fleet")


@dataclass(slots=True)
class _StateTimer:
    """How long a worker has been in a state."""

    state: ProcessState
    hook: Starting | None
    since: float
    logged: bool = False


class StuckWorkers:
    """Enforces the time limit of each worker state."""

    def __init__(self, settings: Settings) -> None:
        self._drain_limit_s = settings.drain_timeout_s + KILL_AFTER_DRAIN_S + EXIT_GRACE_S
        self._timers: dict[WorkerProcess, _StateTimer] = {}
        self._checked_at = time.monotonic()
        self._fork_logged_at = 0.0
        self._slow_import = _SLOW_HANDLERS if settings.celery is None else _SLOW_CELERY

    def check(self, workers: Iterable[WorkerProcess], *, database_away: bool, stopping: bool) -> None:
        """Check all living workers. While the supervisor is *stopping*, draining workers are left to its shutdown."""
        now = time.monotonic()
        gap_s = now - self._checked_at
        self._checked_at = now
        timers: dict[WorkerProcess, _StateTimer] = {}
        for worker in workers:
            state = _state(worker)
            timer = self._timers.get(worker)
            if timer is None or timer.state is not state or timer.hook is not worker.start_hook:
                timer = _StateTimer(state, worker.start_hook, now)
            if gap_s > _PARENT_STOPPED_S or (database_away and state is not ProcessState.KILLED):
                timer.since += min(gap_s, now - timer.since)
            timers[worker] = timer
            self._enforce_limit(worker, timer, now - timer.since, stopping)
        self._timers = timers

    def _enforce_limit(self, worker: WorkerProcess, timer: _StateTimer, elapsed_s: float, stopping: bool) -> None:
        match timer.state:
            case ProcessState.STARTING:
                limit_s, phase, remedy = _start_phase(worker)
                if elapsed_s > limit_s:
                    self._kill(
                        worker,
                        "start",
                        elapsed_s,
                        limit_s,
                        f"it never became ready: {phase}",
                        remedy,
                    )
                elif elapsed_s > LOG_S and not timer.logged:
                    timer.logged = True
                    log.warning(
                        "worker.slow_start",
                        slot=worker.number,
                        pid=worker.pid,
                        for_s=round(elapsed_s, 1),
                        limit_s=limit_s,
                        reason=phase,
                        did="waiting; if it times out, it is killed and another one is started",
                    )
            case ProcessState.READY:
                board = worker.board.read_header()
                silent_s = min(elapsed_s, time.monotonic() - board.tick_ns / 1e9)
                if silent_s > STUCK_S and not worker.busy:
                    self._kill(
                        worker,
                        "stuck",
                        silent_s,
                        STUCK_S,
                        "its event loop is not running, although it has no job: the process is stopped or gets no "
                        "CPU time",
                        "see what sends it signals (SIGSTOP), and whether the machine has CPU time left",
                    )
            case ProcessState.DRAINING if worker.has_protected_run:
                timer.since = time.monotonic()
            case ProcessState.DRAINING if elapsed_s > self._drain_limit_s and not stopping:
                self._kill(
                    worker,
                    "drain",
                    elapsed_s,
                    self._drain_limit_s,
                    "it was asked to exit and is still running",
                    "give long-running kinds a timeout, or raise SUPERVISOR_DRAIN_TIMEOUT_S",
                )
            case ProcessState.KILLED if elapsed_s > KILL_TIMEOUT_S:
                timer.since = time.monotonic()
                self._kill(
                    worker,
                    worker.stop_reason or "kill",
                    elapsed_s,
                    KILL_TIMEOUT_S,
                    "it was killed, but its process still exists",
                    "see its state with ps: in state D or U it waits for a disk or a network file system",
                )
            case _:
                pass

    def _kill(
        self, worker: WorkerProcess, cause: str, elapsed_s: float, limit_s: float, reason: str, remedy: str
    ) -> None:
        log.error(
            "worker.overdue",
            slot=worker.number,
            pid=worker.pid,
            for_s=round(elapsed_s, 1),
            limit_s=limit_s,
            reason=reason,
            did="killed it; another one is started",
            remedy=remedy,
        )
        if cause == "start" and worker.state is not ProcessState.KILLED:
            worker.abort(cause)
        else:
            worker.kill(cause)

    def warn_if_fork_is_slow(self, since: float | None) -> None:
        """Warn if the fork server is slow. *since* is the time of its pending request, or None."""
        now = time.monotonic()
        if since is not None and now - since > LOG_S and now - self._fork_logged_at > LOG_S:
            self._fork_logged_at = now
            log.warning(
                "fork_server.slow",
                for_s=round(now - since, 1),
                reason=f"it cannot fork yet: {self._slow_import[0]}",
                did="waiting; if it times out, it is killed and started again",
                remedy=self._slow_import[1],
            )


def _start_phase(worker: WorkerProcess) -> tuple[float, str, str]:
    """Return a starting worker's timeout for its current phase, a description of that phase, and a remedy."""
    hook = worker.start_hook
    if hook is not None and hook.hook is not None:
        remedy = "see the traceback of worker.exited; if it needs more time: @on_worker_start(timeout=...)"
        return hook.limit_s, f"its start hook {hook.hook} has not returned", remedy
    remedy = "see the traceback of worker.exited, and whether the server refuses its connection"
    if worker.board.read_header().tick_ns:
        return START_S, "it cannot open its session with the database", remedy
    return IMPORT_S, "its handlers are not imported yet", remedy


def _state(worker: WorkerProcess) -> ProcessState:
    """Return the state as the parent knows it, or draining if the worker has begun to drain by itself."""
    if worker.state is ProcessState.READY and worker.board.read_header().state in (
        WorkerState.DRAINING,
        WorkerState.DRAINED,
    ):
        return ProcessState.DRAINING
    return worker.state
