"""How a supervisor catches up: with many jobs that one commit wakes, and with many rows whose time is over.

While the jobs are woken and run, jobs with ordering keys of their own are added one by one. The time until each has
passed its gate shows whether the burst holds up others. Retention is compared with the rate at which the same service
runs empty jobs, because no kind of row is made faster than that.
"""

import argparse
import time
from typing import Final

import psycopg

from bench.tools.emptying import NOTE, SETTINGS, middle
from bench.tools.ground import Ground, opened, row, server_options, until
from bench.tools.jobs import noop
from bench.tools.overdue import KEEP, OVERDUE, SIGNAL_ALL, WAITING
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable

HELP: Final = "how fast many jobs are woken, and many old rows are removed"
_GATE_S: Final = 2.0
_DEADLINE_S: Final = 3600.0
_MOST_EMPTY: Final = 100_000
_SLOTS: Final = 100  # of a worker during a burst; the jobs that run together share their commits


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=10_000, metavar="N", help="jobs woken (default: %(default)s)")
    parser.add_argument("--rows", type=int, default=50_000, metavar="N", help="old rows (default: %(default)s)")
    parser.add_argument("--waiters", default="1,1000", metavar="N,N", help="jobs per signal (default: %(default)s)")
    parser.add_argument("--tables", default=",".join(OVERDUE), metavar="A,B", help="tables (default: all)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each burst and each table once."""
    with opened(options, say) as ground:
        bursts, removed = {}, {}
        for waiters in map(int, options.waiters.split(",")):
            bursts[waiters] = _burst(ground, options.jobs, waiters, options.processes)
            say(f"{waiters} jobs per signal: all done after {readable(bursts[waiters][0])} s")
        made = _made_per_s(ground, min(options.rows, _MOST_EMPTY), options.processes)
        for table in options.tables.split(","):
            removed[table] = _removed_per_s(ground, table, options.rows)
            say(f"{table}: {readable(removed[table])} rows/s")
        gate_s, ratio = max(waited for _, waited in bursts.values()), min(removed.values()) / made
        woken = [(f"{waiters:,}", *map(readable, times)) for waiters, times in bursts.items()]
        rates = [(table, readable(rate), f"{rate / made:.2f}") for table, rate in removed.items()]
        return Report(
            f"upkeep: while one commit wakes {options.jobs:,} jobs, other gates open within {gate_s:.2f} s; old rows "
            f"are removed at {ratio:.2f} x the rate of empty jobs or more ({ground.where()})",
            {
                **ground.facts(),
                "jobs": options.jobs,
                "rows": options.rows,
                "bursts_s": bursts,
                "made_per_s": made,
                "removed_per_s": removed,
            },
            [
                Table("woken", ("jobs per signal", "all done, s", "longest wait at another gate, s"), woken),
                Table("retention", ("table", "rows/s", "/ empty jobs"), rates),
            ],
            shown=[
                Shown(
                    "upkeep-gates",
                    "other gates during a burst",
                    f"<= {_GATE_S:g} s",
                    f"{gate_s:.2f} s",
                    gate_s <= _GATE_S,
                ),
                Shown.at_least("upkeep-retention", "the slowest retention", 1, "empty jobs", Summary.of([ratio])),
            ],
        )


def _burst(ground: Ground, jobs: int, waiters: int, processes: int) -> tuple[float, float]:
    """Return the seconds until all jobs were done, and the longest wait of another job at its gate."""
    size = {"jobs": jobs, "signals": max(1, jobs // waiters)}
    with ground.database("burst") as url, psycopg.connect(url, autocommit=True) as conn:
        conn.execute(WAITING, size)
        conn.execute("analyze")
        with BenchService(url, concurrency=_SLOTS, processes=processes, queues="default") as service:
            conn.execute(SIGNAL_ALL, size)
            began, longest_s = time.monotonic(), 0.0
            while (asked := time.monotonic()) < began + _DEADLINE_S:
                [other] = row(
                    conn, "select id from supervisor.enqueue('k', queue => 'other', ordering_key => %s)", [str(asked)]
                )
                until(conn, service, f"select gate is null from supervisor.gated where job_id = {other}", _DEADLINE_S)
                longest_s = max(longest_s, time.monotonic() - asked)
                if row(conn, "select min(id) from supervisor.job")[0] > jobs:
                    break
                time.sleep(0.2)
            until(conn, service, f"select count(*) = {jobs} from supervisor.history", 10)
            return time.monotonic() - began, longest_s


def _made_per_s(ground: Ground, jobs: int, processes: int) -> float:
    with ground.database("made") as url, psycopg.connect(url, autocommit=True) as conn:
        noop.enqueue_many(conn, [{"n": n, "note": NOTE} for n in range(jobs)])
        with BenchService(url, **SETTINGS, processes=processes) as service:
            until(conn, service, "select not exists (select from supervisor.job)", _DEADLINE_S, 0.2)
        return middle(conn, 0, jobs)


def _removed_per_s(ground: Ground, table: str, rows: int) -> float:
    with (
        ground.database("overdue") as url,
        psycopg.connect(url, autocommit=True) as conn,
        psycopg.connect(url) as brake,
    ):
        conn.execute(OVERDUE[table], {"rows": rows})
        conn.execute("analyze")
        brake.execute("lock table supervisor.thinning")  # retention begins with it, so the start is not measured
        with BenchService(url, **KEEP, processes=1) as service:
            brake.commit()
            began = time.monotonic()
            until(conn, service, f"select not exists (select from supervisor.{table})", _DEADLINE_S, 0.1)
            return rows / (time.monotonic() - began)
