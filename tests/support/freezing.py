"""Suspends and resumes all processes of a supervisor."""

import signal

from tests.support import proc
from tests.support.service import Service
from tests.support.waiting import wait_until

MAY_SWEEP = "select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor tend supervisor', 0))"


def freeze(service: Service) -> list[int]:
    """Stop every process of *service*, as a suspended machine does; their pids.

    It is stopped between two sweeps. In a sweep it would keep all others from reaping, for the 10 s of IDLE_MS.
    """
    pids = [process.pid for process in service.processes()]

    def stopped_between_sweeps() -> bool:
        for pid in pids:
            proc.kill(pid, signal.SIGSTOP)
        wait_until(lambda: all(found.state == "T" for pid in pids if (found := proc.look(pid))), 5, "all are stopped")
        if not (free := service.db.value(MAY_SWEEP)):
            thaw(pids)
        return free

    wait_until(stopped_between_sweeps, what="it is stopped between two sweeps")
    return pids


def thaw(pids: list[int]) -> None:
    for pid in pids:
        proc.kill(pid, signal.SIGCONT)
