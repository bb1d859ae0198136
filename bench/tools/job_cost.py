"""What a job costs while a running service empties a backlog: processor time, index entries and round trips.

Each worker runs some jobs before the clock starts: a new process copies the pages that it writes to, and a new
connection prepares its statements.
"""

from typing import Final, NamedTuple

import psycopg

from bench.drain import cpu_by_process, spent_per_job
from bench.tools.emptying import SETTINGS, add, middle
from bench.tools.ground import Ground, row, until, until_empty
from bench.tools.report import Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable

_WARM_JOBS: Final = 1_000  # for each worker
_DEADLINE_S: Final = 300.0
_ALONE: Final = "select count(*) = 1 from pg_stat_activity where datname = current_database() and usename is not null"
_READ: Final = "select idx_tup_read, idx_scan from pg_stat_user_indexes where indexrelname = 'job_lane'"


class Round(NamedTuple):
    """The rate of one round, and the profile of a job in it."""

    rate: float
    profile: dict[str, float]


def measure(ground: Ground, workers: int, jobs: int, *, queues: int = 1) -> Round:
    """Run *jobs* in a new database, spread evenly over *queues*."""
    warm = workers * _WARM_JOBS
    with ground.database("job_cost") as url, psycopg.connect(url, autocommit=True) as watch:
        with BenchService(url, **SETTINGS, processes=workers) as service:
            add(url, warm, queues=queues)
            until_empty(watch, service, warm, _DEADLINE_S)
            add(url, jobs, queues=queues)
            before = cpu_by_process(ground.server, service)
            until_empty(watch, service, warm + jobs, _DEADLINE_S)
            spent = spent_per_job(before, cpu_by_process(ground.server, service), jobs)
        until(watch, None, _ALONE, 60)  # connections report their statistics when they end
        read, searches = row(watch, _READ)
        [trips] = row(watch, "select count(distinct finished_at) from supervisor.history where id > %s", [warm])
        profile = {f"us {who}": us for who, us in spent.items()} | {
            "index searches": searches / (warm + jobs),
            "entries read": read / (warm + jobs),
            "jobs in its round trip": jobs / trips,
        }
        return Round(middle(watch, warm, jobs), profile)


def medians(rounds: dict[str, list[Round]]) -> dict[str, dict[str, float]]:
    """The median of each part of the profile, for each name."""
    return {
        name: {part: Summary.of([one.profile[part] for one in found]).median for part in found[0].profile}
        for name, found in rounds.items()
    }


def table(profiles: dict[str, dict[str, float]]) -> Table:
    """The result of `medians`, with a row for each name."""
    rows = [(name, *map(readable, found.values())) for name, found in profiles.items()]
    return Table("what a job costs", ("per job", *next(iter(profiles.values()))), rows)
