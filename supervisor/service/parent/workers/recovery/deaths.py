"""Works out why a worker has exited, from its exit code, its scoreboard and what the parent did to it.

Elsewhere: the words (exit_reasons.py); what follows for its jobs (crash_policy.py) and for its number (fleet.py).
"""

import logging
import signal
from typing import Final

from supervisor.core.metrics import metrics
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.cgroup import oom_kills
from supervisor.service.parent.workers.processes.exit_reasons import OUT_OF_MEMORY, crash_label, describe_exit
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.parent.workers.recovery.crash_policy import Death
from supervisor.service.wire.scoreboard import ScoreboardSnapshot, WorkerState
from supervisor.service.wire.worker_config import Role

# These series start at 0, because Prometheus sees no increase in a series that begins at 1.
_CRASH_LABELS: Final = ("SIGKILL", "SIGSEGV", "SIGABRT", "SIGBUS", "exit")

log = get_logger("fleet")


class ExitAnalyzer:
    """Examines the exits of one parent's workers, and counts the crashes."""

    def __init__(self) -> None:
        self._oom_kills = oom_kills()
        for label in _CRASH_LABELS:
            metrics().crashes.labels(label)

    def examine(self, worker: WorkerProcess, board: ScoreboardSnapshot, code: int | None) -> tuple[Death, bool]:
        """Return how *worker* has died, and whether it left by itself. This notes that the worker is gone."""
        # A handler can call os._exit with any code, so only the state on the scoreboard proves an orderly exit.
        orderly = board.state is WorkerState.DRAINED or (
            code == exit_codes.CONFIG and board.state is WorkerState.STARTING
        )
        caused = worker.stop_reason if orderly or worker.state is ProcessState.KILLED else None
        if orderly and caused is None:
            # The worker got a signal from outside and drained, or its own code failed.
            caused = "drain" if code in (exit_codes.OK, exit_codes.CUT) else "fault"
        preempted_oom = caused == OUT_OF_MEMORY and not orderly
        if preempted_oom:
            caused = None  # treated like the kernel's kill that it prevented
        worker.note_exit()  # reads its last messages
        previous_oom_kills, self._oom_kills = self._oom_kills, oom_kills()
        description = describe_exit(
            worker.number,
            worker.pid,
            code,
            oom=self._oom_kills > previous_oom_kills,
            preempted_oom=preempted_oom,
            orderly=orderly,
        )
        if worker.memory_limit_error:
            description = f"{worker.memory_limit_error}; {description}"
        if worker.boot_failure is not None and worker.boot_failure.reason:
            if code == exit_codes.OK:  # the exit itself explains nothing
                description = f"worker {worker.number} (pid {worker.pid})"
            description += f": {worker.boot_failure.reason}"
        if caused in (None, "fault") and (worker.session or worker.role is Role.REGULAR):
            metrics().crashes.labels(crash_label(code)).inc()
        is_from_outside = code == -signal.SIGKILL and caused is None and not preempted_oom
        trace = worker.board.fatal_traceback()
        return Death(description, caused, trace, worker.last_stacks, worker.is_frozen, is_from_outside), orderly


def routine_log_level(worker: WorkerProcess) -> int:
    """The log level for the routine events of *worker*. Each isolated run has a worker, so those are not shown."""
    return logging.DEBUG if worker.role is Role.ISOLATED else logging.INFO


def log_exit(
    level: int, worker: WorkerProcess, code: int | None, death: Death, trace: str, **extra_fields: object
) -> None:
    """Log that *worker* has exited, with the traceback *trace* if there is one."""
    fields = {"slot": worker.number, "pid": worker.pid, "code": code, "why": death.why, "caused": death.stop_reason}
    log.log(level, "worker.exited", **fields, **extra_fields, **({"traceback": trace} if trace else {}))
