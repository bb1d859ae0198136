"""How fast jobs run with a long history, compared with an empty history in the same run.

One server has two databases. In one, insert-select has filled today's partition of the history. Both run the same jobs
in turns, with history on. A row takes about 250 bytes with its index entry. The bench lowers --rows if necessary, so
that half of the free disk space remains.
"""

import argparse
import shutil
from typing import Final

import psycopg

from bench.tools.emptying import BEYOND, Case, add, compared, emptied, rate_rows, settle
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.jobs import noop
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary

HELP: Final = "jobs a second beside a long history, against an empty one"
_ROW_BYTES: Final = 250
_STEP: Final = 5_000_000


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--rows", type=int, metavar="N", help="finished jobs (default: 2000000, or 100000000 if --full)"
    )
    parser.add_argument("--jobs", type=int, default=100_000, metavar="N", help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Fill, and measure both in turns."""
    settings = {"processes": options.processes}
    with opened(options, say) as ground, ground.database("filled") as full, ground.database("empty") as empty:
        rows = options.rows or (100_000_000 if options.full else 2_000_000)
        room = shutil.disk_usage(ground.server.home).free // 2 // _ROW_BYTES
        if rows > room:
            say(f"the disk has room for {room:,} finished jobs, not for {rows:,}")
            rows = room
        say(f"filling {rows:,} finished jobs")
        _fill(full, rows)
        settle(full)
        long, short = f"{rows:,} finished", "empty history"
        cases = {short: Case(short, empty, settings), long: Case(long, full, settings)}

        def one(name: str, number: int) -> float:
            add(cases[name].url, options.jobs + BEYOND)
            return emptied(cases[name], options.jobs)

        rates = in_turns([short, long], options.rounds, one)
        table = rate_rows(rates, short, say)
        ratio = compared(long, short, rates)
        line = (
            f"history: with {rows:,} finished jobs, {ratio.median:.2f} x the rate with an empty history "
            f"({options.processes} workers; {ground.where()})"
        )
        return Report(
            line,
            {**ground.facts(), "rows": rows, "jobs_per_s": {k: Summary.of(v).as_dict() for k, v in rates.items()},
             "ratio": ratio.as_dict()},
            [Table("history", ("", "jobs/s", "spread", "/ empty history"), table)],
            Chart("history", "jobs/s", "bars", {name: [Summary.of(found).median] for name, found in rates.items()}),
            [Shown("history", f"history of {rows:,}", ">= 0.9 x an empty history",
                   f"{ratio.median:.2f} x ({ratio.low:.2f}-{ratio.high:.2f})", ratio.median >= 0.9)],
        )  # fmt: skip


def _fill(url: str, rows: int) -> None:
    """Add jobs that finished in the last minutes. Their ids are negative, so that new jobs have higher ones."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("set synchronous_commit = off")
        for first in range(0, rows, _STEP):
            conn.execute(
                "insert into supervisor.history (id, finished_at, started_at, run_at, created_at, claims, attempts,"
                " max_attempts, crashes, max_crashes, priority, queue, kind)"
                " select n, at, at, at, at, 1, 1, 20, 0, 3, 0, 'default', %s"
                " from generate_series(%s::bigint, %s::bigint) n, lateral (select now() + n * interval '1 us' as at) a",
                [noop.kind, first - rows, min(first + _STEP, rows) - rows - 1],
            )
