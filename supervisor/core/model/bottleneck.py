"""What keeps a worker from running more jobs.

Elsewhere: how a worker finds out (service/worker/lifecycle/bottleneck.py); what the dashboard makes of it
(dashboard/bottlenecks.py).
"""

from enum import IntEnum
from typing import Final


class Bottleneck(IntEnum):
    """The scoreboard holds the number, and a supervisor's heartbeat the name in lower case."""

    NONE = 0
    PROCESSOR = 1
    SLOTS = 2
    CONNECTIONS = 3
    SERVER_CONNECTIONS = 4
    """The pool's size is automatic, but the server has no connections to spare."""
    MAIN_THREAD = 5
    EXTRA_WORKERS = 6
    """Isolated jobs wait for SUPERVISOR_ISOLATED_WORKERS. Only the parent knows this and the following."""
    MAX_PROCESSES = 7
    MEMORY = 8
    PROCESS_STARTS = 9
    FAILED_STARTS = 10
    QUARANTINE = 11
    SUSPECTS = 12


EXTRA_WORKER_SHORTAGE_TEXTS: Final = {
    Bottleneck.EXTRA_WORKERS: ("processes for isolated jobs", "raise SUPERVISOR_ISOLATED_WORKERS"),
    Bottleneck.MAX_PROCESSES: ("the max_processes of a handler", "raise that option, or add supervisors"),
    Bottleneck.MEMORY: (
        "memory for isolated or quarantined jobs",
        "raise the container's memory limit, or lower the handlers' max_memory_mb",
    ),
    Bottleneck.PROCESS_STARTS: (
        "the start of processes for isolated jobs",
        'use isolated="reuse", and make slow start hooks lazy',
    ),
    Bottleneck.FAILED_STARTS: ("extra workers that fail to start", "see extra_workers.unavailable in the log"),
    Bottleneck.QUARANTINE: (
        "the workers of a quarantined kind",
        "fix the handler that has had workers killed, or declare it as isolated",
    ),
    Bottleneck.SUSPECTS: (
        "jobs that wait to run alone after a crash",
        "run `supervisor doctor` to see what they wait for",
    ),
}
"""For each reason why jobs lack an extra worker: words that follow "limited by", and a remedy."""
