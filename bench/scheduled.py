"""What an idle supervisor costs next to jobs that are scheduled for next month, and next to an empty queue.

Both supervisors run at the same time, each on a server of its own, and have /metrics enabled. They first get a few
small jobs, so that the work which follows a start is over when the measurement begins.
"""

import argparse
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import psycopg

from bench.idle import descendants
from bench.tools import machine
from bench.tools.ground import Conn, Ground, opened, processes_option, server_options, until
from bench.tools.report import Report, Say, Table
from bench.tools.service import BenchService

HELP: Final = "reads and processor time of an idle supervisor next to scheduled jobs"
_BATCH: Final = 10_000
_SCHEDULE: Final = """
select count(*) from supervisor.enqueue_many((
    select jsonb_agg(jsonb_build_object('kind', 'bench.noop', 'payload', jsonb_build_object('n', n, 'note', ''),
                                        'delay', 86400 * (30 + 30 * random())))
      from generate_series(1, %s::integer) n))
"""
_SMALL_JOB: Final = """select supervisor.enqueue('bench.noop', '{"n": 0, "note": ""}')"""
_SMALL_JOBS: Final = 30


class Usage(NamedTuple):
    """What a supervisor and its database have used: in total, or per second."""

    transactions: float
    buffers: float
    server_cpu_s: float
    service_cpu_s: float


class _Side(NamedTuple):
    ground: Ground
    conn: Conn
    service: BenchService

    def usage(self) -> Usage:
        """Ask through another database, so that the question is not counted."""
        self.service.check()
        [(transactions, buffers)] = self.ground.server.execute(
            "select xact_commit + xact_rollback, blks_hit + blks_read from pg_stat_database "
            f"where datname = '{self.conn.info.dbname}'"
        )
        pids = [self.service.pid, *descendants(self.service.pid)]
        return Usage(transactions, buffers, self.ground.server.cpu_s(), sum(map(machine.cpu_s, pids)))


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=1_000_000, metavar="N", help="to schedule (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=200, metavar="S", help="to measure (default: %(default)s)")
    parser.add_argument("--settle", type=float, default=50, metavar="S", help="before that (default: %(default)s)")
    processes_option(parser)
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure both supervisors during the same seconds."""
    if options.jobs < 1:
        raise SystemExit("--jobs must be at least 1")
    with _side(options, options.jobs, say) as full, _side(options, 0, lambda _: None) as empty:
        sides = {0: empty, options.jobs: full}
        _settle(list(sides.values()), options.settle)
        before, began = {jobs: side.usage() for jobs, side in sides.items()}, time.monotonic()
        time.sleep(options.seconds)
        after, took = {jobs: side.usage() for jobs, side in sides.items()}, time.monotonic() - began
        for jobs, side in sides.items():  # all small jobs have run, and no scheduled job has
            until(side.conn, side.service, f"select count(*) = {jobs:d} from supervisor.job", 60, 1)
    rates = {
        jobs: Usage(*((last - first) / took for first, last in zip(before[jobs], after[jobs], strict=True)))
        for jobs in sides
    }
    rows = [
        (
            f"{jobs:,} scheduled jobs" if jobs else "an empty queue",
            f"{60 * rate.transactions:,.0f}",
            f"{60 * rate.buffers:,.0f}",
            f"{rate.server_cpu_s:.2%}",
            f"{rate.service_cpu_s:.2%}",
        )
        for jobs, rate in rates.items()
    ]
    columns = ("an idle supervisor next to", "transactions/min", "buffers/min", "server CPU", "service CPU")
    table = Table("scheduled", columns, rows)
    say(table.markdown())
    line = ", and ".join(f"{buffers} buffers a minute next to {what}" for what, _, buffers, *_ in rows)
    figures = {**full.ground.facts(), "per_second": {jobs: rate._asdict() for jobs, rate in rates.items()}}
    return Report(f"scheduled: {line} ({full.ground.where()})", figures, [table])


@contextmanager
def _side(options: argparse.Namespace, jobs: int, say: Say) -> Iterator[_Side]:
    with (
        opened(options, say) as ground,
        ground.database(f"scheduled_{jobs}") as url,
        psycopg.connect(url, autocommit=True) as conn,
    ):
        for first in range(0, jobs, _BATCH):
            conn.execute(_SCHEDULE, [min(_BATCH, jobs - first)])
        conn.execute("select pg_stat_force_next_flush()")  # or autovacuum would count the last inserts as new
        conn.execute("vacuum analyze")
        conn.execute("checkpoint")
        with BenchService(url, processes=options.processes, health_port="auto") as service:
            yield _Side(ground, conn, service)


def _settle(sides: list[_Side], seconds: float) -> None:
    """Run small jobs, and then pause, because an idle session reports its statistics up to ten seconds late."""
    for _ in range(_SMALL_JOBS):
        for side in sides:
            side.conn.execute(_SMALL_JOB)
        time.sleep(0.75 * seconds / _SMALL_JOBS)
    time.sleep(0.25 * seconds)
