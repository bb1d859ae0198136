"""What the tests of extra workers share."""

from typing import Any

from tests.support.database import Database
from tests.support.service import Service

HANDLERS = "tests.process.apart_handlers"
DEADLINE_S = 60.0
ROOM_FOR_TWO = {"pool_size": 4}
"""Leaves connections for two extra workers with one purpose, even if the parent uses all of its own."""
CONTAINER = """
from supervisor.core.runtime.platform import cgroup
cgroup.memory = lambda places=None: cgroup.Memory(1024 * 2**20, 260 * 2**20)
"""
"""As sitecustomize.py, this gives a supervisor a memory limit."""


def wait_started(db: Database, jobs: list[int], count: int | None = None) -> None:
    """Wait until *count* of *jobs*, or all of them, have started."""
    started = "select count(distinct job_id)::int from effects where note = 'start' and job_id = any(%s)"
    db.wait_for(started, len(jobs) if count is None else count, DEADLINE_S, [jobs])


def wait_status(db: Database, jobs: list[int], status: str) -> None:
    found = "select count(*)::int from supervisor.jobs where id = any(%s) and status = %s"
    db.wait_for(found, len(jobs), DEADLINE_S, [jobs, status])


def pids(db: Database, jobs: list[int]) -> list[int]:
    """The process of each start of *jobs*, in order."""
    return [
        pid
        for (pid,) in db.rows("select pid from effects where note = 'start' and job_id = any(%s) order by at", [jobs])
    ]


def most_at_once(db: Database, jobs: list[int]) -> int:
    """How many of *jobs* ran at the same time. Each must have run once."""
    changes = """select max(running)::int from (
        select sum(case note when 'start' then 1 else -1 end) over (order by at) as running
          from effects where job_id = any(%s)) x"""
    return int(db.value(changes, [jobs]))


def start(service: Any, **settings: Any) -> Service:
    one: Service = service(**{"handlers": HANDLERS, "processes": 1, **settings})
    return one
