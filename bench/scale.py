"""How fast jobs are run by 1 to 64 workers on the same machine, and what a job costs then.

More workers than cores add no speed. This bench shows what they cost.
"""

import argparse
from typing import Final

from bench.tools import job_cost
from bench.tools.emptying import compared, rate_rows
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary

HELP: Final = "jobs a second by 1-64 workers, and what a job costs with each number"


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--workers", metavar="N,...", help="numbers of workers (default: 4,16,64, and also 1,2,8,32 if --full)"
    )
    parser.add_argument("--jobs", type=int, default=200_000, metavar="N", help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each in turns."""
    counts = list(map(int, (options.workers or ("1,2,4,8,16,32,64" if options.full else "4,16,64")).split(",")))
    names = {f"{count} worker{'s' if count > 1 else ''}": count for count in counts}
    with opened(options, say) as ground:
        rounds = in_turns(
            list(names), options.rounds, lambda name, _: job_cost.measure(ground, names[name], options.jobs)
        )
    base, most = "4 workers" if 4 in counts else next(iter(names)), max(names, key=names.__getitem__)
    rates = {name: [one.rate for one in found] for name, found in rounds.items()}
    rows = rate_rows(rates, base, say)
    profiles = job_cost.medians(rounds)
    profile = job_cost.table(profiles)
    say(profile.markdown())
    ratio = compared(most, base, rates)
    return Report(
        f"scale: {most} run {ratio.median:.2f} x as many jobs a second as {base} ({ground.where()})",
        {**ground.facts(), "jobs": options.jobs, "profiles": profiles,
         "jobs_per_s": {name: Summary.of(found).as_dict() for name, found in rates.items()}},
        [Table("scale", ("", "jobs/s", "spread", f"/ {base}"), rows), profile],
        Chart("scale: jobs/s by workers", "jobs/s", "lines",
              {"service": [Summary.of(found).median for found in rates.values()]},
              x=[str(count) for count in counts], x_title="workers"),
        [Shown.at_least("scale", most, 0.9, base, ratio)],
    )  # fmt: skip
