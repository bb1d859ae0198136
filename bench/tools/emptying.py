"""How fast a service runs the jobs queued in a database, for benches that compare databases or settings.

The rate leaves out the first and the last tenth of a round's jobs, so the service's start and stop do not affect it.
The times come from the history, and so from the database's clock.
"""

import time
from dataclasses import dataclass
from typing import Any, Final

import psycopg

from bench.tools.ground import row
from bench.tools.jobs import noop
from bench.tools.service import BenchService

NOTE: Final = "x" * 100
_DEADLINE_S: Final = 180.0
_STEP: Final = 1_000_000  # a statement's rows are kept for its trigger until its end
SETTINGS: Final = {"concurrency": 10}
BEYOND: Final = 2_000  # extra jobs, because those that a service holds when it stops are not counted


@dataclass(frozen=True, slots=True)
class Case:
    """What is compared: a database, and the settings of the service on it."""

    name: str
    url: str
    settings: dict[str, Any]


def emptied(case: Case, jobs: int) -> float:
    """Run *jobs* of the queued jobs, and return the jobs per second."""
    with psycopg.connect(case.url, autocommit=True) as watch:
        # Jobs run in the order of their ids, so this round's ids are above all ids in the history.
        floor = row(watch, "select coalesce(max(id), 0) from supervisor.history")[0]
        with BenchService(case.url, **SETTINGS, **case.settings) as service:
            began = time.monotonic()
            while (done := row(watch, "select count(*) from supervisor.history where id > %s", [floor])[0]) < jobs:
                service.check()
                took = time.monotonic() - began
                if took > _DEADLINE_S:
                    raise RuntimeError(f"{case.name}: {done} of {jobs} jobs after {_DEADLINE_S:g} s: {service.tail()}")
                # Counting slows the service down, so count rarely while the end is far away.
                time.sleep(min(2.0, max(0.1, took * (jobs - done) / done * 0.6)) if done else 0.1)
        return middle(watch, floor, jobs)


def add(url: str, jobs: int) -> None:
    """Queue no-op jobs."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("set synchronous_commit = off")
        for first in range(1, jobs + 1, _STEP):
            conn.execute(
                "insert into supervisor.job (kind, payload, run_at)"
                # Stay above the lane's mark from the last round, or a sweep would move each job up to it.
                " select %s, jsonb_build_object('n', n, 'note', %s::text), clock_timestamp()"
                " from generate_series(%s::int, %s::int) n",
                [noop.kind, NOTE, first, min(jobs, first + _STEP - 1)],
            )


def middle(conn: psycopg.Connection[Any], floor: int, jobs: int) -> float:
    """Return jobs a second between the first tenth and the last of the *jobs* above the id *floor*."""
    count, seconds = row(
        conn,
        "select count(*), extract(epoch from max(finished_at) - min(finished_at))::float8 from ("
        " select finished_at, row_number() over (order by finished_at) as n from supervisor.history"
        " where id > %s) h where n between %s and %s",
        [floor, jobs // 10, jobs - jobs // 10],
    )
    if not seconds:
        raise RuntimeError(f"{jobs} jobs are too few to time")
    return float(count / seconds)
