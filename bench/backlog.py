"""How fast jobs run at the head of long queues, compared with a short queue in the same run.

Each queue has its own database on one server. The short queue holds only the jobs of a round; the others also hold a
backlog. The service runs the same number of jobs from each, in turns. A backlog is added by insert-select. A vacuum and
a checkpoint follow, so that it behaves like an old backlog.
"""

import argparse
from contextlib import ExitStack
from typing import Final

from bench.drain import at_once
from bench.tools.emptying import BEYOND, SETTINGS, Case, add, compared, emptied, rate_rows, settle
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary

HELP: Final = "jobs a second at the head of a long backlog, against a short queue"


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--backlog", metavar="N,...", help="jobs queued (default: 1000000, and also 10000000 if --full)"
    )
    parser.add_argument("--jobs", type=int, default=100_000, metavar="N", help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Fill, and measure all in turns."""
    backlogs = [
        int(word) for word in (options.backlog or ("1000000,10000000" if options.full else "1000000")).split(",")
    ]
    short = "short queue"
    settings = {"processes": options.processes}
    with opened(options, say) as ground, ExitStack() as stack:
        empty = stack.enter_context(ground.database("empty"))
        cases = {short: Case(short, empty, settings)}
        for backlog in backlogs:
            full = stack.enter_context(ground.database(f"filled_{backlog}"))
            say(f"filling {backlog:,} jobs")
            add(full, backlog + options.rounds * options.jobs * 2)
            settle(full)
            cases[_name(backlog)] = Case(_name(backlog), full, settings)

        def one(name: str, number: int) -> float:
            if name == short:
                add(empty, options.jobs + BEYOND)
                settle(empty)  # like the long queues, because new rows cost their first reader more
            return emptied(cases[name], options.jobs)

        rates = in_turns(list(cases), options.rounds, one)
        rows = rate_rows(rates, short, say)
        most = max(backlogs)
        ratios = {backlog: compared(_name(backlog), short, rates) for backlog in backlogs}
        line = (
            f"backlog: with {most:,} jobs queued, {ratios[most].median:.2f} x the rate of a short queue "
            f"({options.processes} workers, up to {at_once(SETTINGS)} jobs a claim; {ground.where()})"
        )
        return Report(
            line,
            {**ground.facts(), "backlogs": backlogs,
             "jobs_per_s": {k: Summary.of(v).as_dict() for k, v in rates.items()},
             "ratio": {str(backlog): ratio.as_dict() for backlog, ratio in ratios.items()}},
            [Table("backlog", ("", "jobs/s", "spread", "/ short queue"), rows)],
            Chart("backlog", "jobs/s", "bars", {name: [Summary.of(found).median] for name, found in rates.items()}),
            [
                Shown(f"backlog-{backlog}", f"backlog of {backlog:,}", ">= 0.9 x the short queue",
                      f"{ratio.median:.2f} x ({ratio.low:.2f}-{ratio.high:.2f})", ratio.median >= 0.9)
                for backlog, ratio in ratios.items()
            ],
        )  # fmt: skip


def _name(backlog: int) -> str:
    return f"{backlog:,} queued"
