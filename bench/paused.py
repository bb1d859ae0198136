"""How fast a backlog empties after it was added to a paused queue, compared with a queue that was not paused.

In each round one long transaction adds all jobs, as an import does, while the service is idle. Then the queue is
resumed, if it was paused. The rate leaves out the first and the last tenth of the jobs (emptying.py).
"""

import argparse
import time
from typing import Final

import psycopg

from bench.tools.emptying import NOTE, SETTINGS, compared, middle, rate_rows
from bench.tools.ground import Ground, in_turns, opened, server_options, until
from bench.tools.jobs import noop
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable
from supervisor.queues import pause_queue, resume_queue

HELP: Final = "how fast a backlog empties after it was added to a paused queue"
OPEN: Final = "not paused"
PAUSED: Final = "paused, then resumed"
AT_LEAST: Final = 0.9
_BULKS: Final = 24
_DEADLINE_S: Final = 180.0


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: 100000, or 300000 if --full)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument(
        "--seconds", type=float, default=12.0, metavar="N", help="duration of the import (default: %(default)s)"
    )
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure both in turns."""
    jobs = options.jobs or (300_000 if options.full else 100_000)
    with opened(options, say) as ground:

        def one(name: str, number: int) -> float:
            found = _rate(ground, jobs, options.seconds, options.processes, paused=name == PAUSED)
            say(f"round {number}: {name} {readable(found)} jobs/s")
            return found

        rates = in_turns([OPEN, PAUSED], options.rounds, one)
        rows = rate_rows(rates, OPEN, say)
        ratio = compared(PAUSED, OPEN, rates)
        line = (
            f"paused: a backlog of {jobs:,} jobs that was added under a pause empties at {ratio.median:.2f} x the rate "
            f"of the same backlog without one ({options.processes} workers; {ground.where()})"
        )
        return Report(
            line,
            {**ground.facts(), "jobs": jobs, "jobs_per_s": rates, "ratio": ratio.as_dict()},
            [Table("paused", ("the queue was", "jobs/s", "spread", "against not paused"), rows)],
            Chart("paused", "jobs/s", "bars", {name: [Summary.of(found).median] for name, found in rates.items()}),
            [Shown.at_least("paused", f"{jobs:,} jobs added under a pause", AT_LEAST, "without a pause", ratio)],
        )  # fmt: skip


def _rate(ground: Ground, jobs: int, import_s: float, processes: int, *, paused: bool) -> float:
    with (
        ground.database("paused") as url,
        psycopg.connect(url, autocommit=True) as watch,
        psycopg.connect(url) as conn,
        BenchService(url, **SETTINGS, processes=processes) as service,
    ):
        noop.enqueue(watch, n=0, note=NOTE)
        until(watch, service, "select exists (select from supervisor.history)", 30)
        until(watch, service, "select exists (select from supervisor.lane)", 30)  # as in a queue that is in use
        if paused:
            pause_queue(watch, noop.queue)
        for bulk in range(_BULKS):
            ends = time.monotonic() + import_s / _BULKS
            noop.enqueue_many(conn, [{"n": n, "note": NOTE} for n in range(bulk, jobs, _BULKS)])
            time.sleep(max(0.0, ends - time.monotonic()))
        conn.commit()
        if paused:
            time.sleep(2.0)  # the service has seen the jobs meanwhile
            resume_queue(watch, noop.queue)
        until(watch, service, "select not exists (select from supervisor.job)", _DEADLINE_S, 0.2)
        return middle(watch, 1, jobs)
