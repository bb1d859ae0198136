"""How fast jobs run when they are spread over many queues or priorities, compared with one queue.

Each case has its own database. In turns, each runs the same number of jobs, spread evenly.
"""

import argparse
from contextlib import ExitStack
from typing import Final

from bench.tools import job_cost
from bench.tools.emptying import BEYOND, Case, add, compared, emptied, rate_rows
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary

SCATTERED: Final = "1 queue, scattered"
HELP: Final = "jobs a second out of 1-500 queues and out of 20 priorities, against one queue"


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--queues", default="1,10,100,500", metavar="N,...", help="queues (default: %(default)s)")
    parser.add_argument(
        "--priorities", type=int, default=20, metavar="N", help="priorities in one queue (default: %(default)s)"
    )
    parser.add_argument("--jobs", type=int, metavar="N", default=100_000, help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each in turns."""
    jobs = options.jobs
    spread = {f"{n} queue{'s' if n > 1 else ''}": (n, 1, 1) for n in map(int, options.queues.split(","))}
    spread["1 queue"] = (1, 1, 1)
    spread[f"{options.priorities} priorities"] = (1, options.priorities, 1)
    # This case isolates one cost of many queues: consecutive jobs lie far apart in the table.
    spread[SCATTERED] = (1, 1, max(map(int, options.queues.split(","))))
    most = max(spread, key=lambda name: spread[name][0])
    with opened(options, say) as ground, ExitStack() as stack:
        cases = {
            name: Case(name, stack.enter_context(ground.database(f"lanes_{at}")), {"processes": options.processes})
            for at, name in enumerate(spread)
        }

        def one(name: str, number: int) -> float:
            queues, priorities, scattered = spread[name]
            add(cases[name].url, jobs + BEYOND, queues=queues, priorities=priorities, scattered=scattered)
            return emptied(cases[name], jobs)

        rates = in_turns(list(spread), options.rounds, one)
        rows = rate_rows(rates, "1 queue", say)

        def cost(name: str, number: int) -> job_cost.Round:
            return job_cost.measure(ground, options.processes, jobs, queues=spread[name][0])

        profiles = job_cost.medians(in_turns(["1 queue", most], options.rounds, cost))
        profile = job_cost.table(profiles)
        say(profile.markdown())
        ratio = compared(most, "1 queue", rates)
        line = (
            f"lanes: with jobs in {most}, {ratio.median:.2f} x the rate of one queue "
            f"({options.processes} workers; {ground.where()})"
        )
        return Report(
            line,
            {**ground.facts(), "jobs": jobs, "jobs_per_s": {k: Summary.of(v).as_dict() for k, v in rates.items()},
             "ratio": ratio.as_dict(), "profiles": profiles},
            [Table("lanes", ("", "jobs/s", "spread", "/ 1 queue"), rows), profile],
            Chart("lanes", "jobs/s", "bars", {name: [Summary.of(found).median] for name, found in rates.items()}),
            [Shown.at_least("lanes", most, 0.9, "one queue", ratio)],
        )  # fmt: skip
