"""How fast jobs are run by 1 to 64 workers on the same machine, and what a job costs then.

Beyond the number of cores more workers bring nothing; what is to be seen is what they cost. Each worker runs some jobs
before the clock starts: a new process copies the pages that it writes to, and a new connection prepares its statements.
"""

import argparse
from typing import Final, NamedTuple

import psycopg

from bench.drain import cpu_by_whom, spent_per_job
from bench.emptying import SETTINGS, add, compared, middle, told
from bench.ground import Ground, in_turns, opened, place, row, until, until_empty
from bench.report import Chart, Report, Say, Shown, Table
from bench.service import BenchService
from bench.stats import Summary, readable

HELP: Final = "jobs a second by 1-64 workers, and what a job costs with each number"
_WARM_JOBS: Final = 1_000  # for each worker
_DEADLINE_S: Final = 300.0
_ALONE: Final = "select count(*) = 1 from pg_stat_activity where datname = current_database() and usename is not null"


class Round(NamedTuple):
    """The rate of one round, and the profile of a job in it."""

    rate: float
    profile: dict[str, float]


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--workers", metavar="N,...", help="default: 4,16,64, and 1,2,8,32 if --full")
    parser.add_argument(
        "--jobs", type=int, default=200_000, metavar="N", help="jobs run a round (default: %(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    place(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each in turns."""
    counts = list(map(int, (options.workers or ("1,2,4,8,16,32,64" if options.full else "4,16,64")).split(",")))
    names = {f"{count} worker{'s' if count > 1 else ''}": count for count in counts}
    with opened(options, say) as ground:
        rounds = in_turns(list(names), options.rounds, lambda name, _: _round(ground, names[name], options.jobs))
    base, most = "4 workers" if 4 in counts else next(iter(names)), max(names, key=names.__getitem__)
    rates = {name: [one.rate for one in found] for name, found in rounds.items()}
    rows = told(rates, base, say)
    profiles = {
        name: {part: Summary.of([one.profile[part] for one in found]).median for part in found[0].profile}
        for name, found in rounds.items()
    }
    profile = Table(
        "what a job costs",
        ("per job", *profiles[base]),
        [(name, *map(readable, found.values())) for name, found in profiles.items()],
    )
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


def _round(ground: Ground, workers: int, jobs: int) -> Round:
    warm = workers * _WARM_JOBS
    with ground.database("scale") as url, psycopg.connect(url, autocommit=True) as watch:
        with BenchService(url, **SETTINGS, processes=workers) as service:
            add(url, warm)
            until_empty(watch, service, warm, _DEADLINE_S)
            add(url, jobs)
            before = cpu_by_whom(ground.server, service)
            until_empty(watch, service, warm + jobs, _DEADLINE_S)
            spent = spent_per_job(before, cpu_by_whom(ground.server, service), jobs)
        until(watch, None, _ALONE, 60)  # connections report their statistics when they end
        [read] = row(watch, "select idx_tup_read from pg_stat_user_indexes where indexrelname = 'job_lane'")
        [trips] = row(watch, "select count(distinct finished_at) from supervisor.history where id > %s", [warm])
        profile = {f"us {who}": us for who, us in spent.items()}
        profile |= {"index entries read": read / (warm + jobs), "jobs in its round trip": jobs / trips}
        return Round(middle(watch, warm, jobs), profile)
