"""What a plain `def` handler costs beyond its own work: processor time of the workers per job.

Each job burns half a millisecond of processor time, measured in its own thread. What the workers use beyond that is the
overhead: claiming, the hand-over to a thread and back, and storing the outcome. The same work in an async handler
needs no thread, so the difference is what the hand-over costs.
"""

import argparse
from typing import Final

import psycopg

from bench.tools.ground import Ground, in_turns, opened, server_options, until
from bench.tools.jobs import burn, burn_on_loop
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary
from supervisor.model.handler import Handler

HELP: Final = "processor time that a plain handler costs beyond its own work"
BURN_S: Final = 0.0005
AT_MOST_US: Final = 150
_DEADLINE_S: Final = 300.0


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: 10000, or 40000 if --full)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    parser.add_argument(
        "--concurrency", default="1,10", metavar="N,...", help="jobs a worker runs at once (default: %(default)s)"
    )
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each concurrency in turns."""
    jobs = options.jobs or (40_000 if options.full else 10_000)
    slots = {f"{count} at once": int(count) for count in options.concurrency.split(",")}
    on_loop: dict[str, list[float]] = {name: [] for name in slots}
    with opened(options, say) as ground:

        def one(name: str, number: int) -> float:
            found = _overhead_us(ground, burn, jobs, options.processes, slots[name])
            on_loop[name].append(_overhead_us(ground, burn_on_loop, jobs, options.processes, slots[name]))
            say(f"round {number}: {name} {found:.0f} us a job beyond its own work")
            return found

        found = {name: Summary.of(rounds) for name, rounds in in_turns(list(slots), options.rounds, one).items()}
        worst = max(found.values(), key=lambda one: one.median)
        table = Table(
            "sync",
            ("jobs in a worker", "overhead per job, CPU us", "spread", "the same without a thread"),
            [
                (name, f"{one.median:.0f}", f"{one.low:.0f}-{one.high:.0f}", f"{Summary.of(on_loop[name]).median:.0f}")
                for name, one in found.items()
            ],
        )
        say(table.markdown())
        line = (
            f"sync: a plain handler that uses {BURN_S * 1000:g} ms of processor time costs the workers "
            f"{worst.median:.0f} us more ({options.processes} workers; {ground.where()})"
        )
        return Report(
            line,
            {**ground.facts(), "jobs": jobs, "overhead_us": {name: one.as_dict() for name, one in found.items()}},
            [table],
            Chart("sync", "us", "bars", {name: [one.median] for name, one in found.items()}),
            [
                Shown(
                    "sync", f"plain handler of {BURN_S * 1000:g} ms: processor time beyond that", f"<= {AT_MOST_US} us",
                    f"{worst.median:.0f} us", worst.median <= AT_MOST_US,
                )
            ],
        )  # fmt: skip


def _overhead_us(ground: Ground, handler: Handler[...], jobs: int, processes: int, concurrency: int) -> float:
    with (
        ground.database("sync") as url,
        psycopg.connect(url, autocommit=True) as watch,
        BenchService(url, processes=processes, concurrency=concurrency) as service,
    ):
        until(watch, service, "select exists (select from supervisor.waiting)", 30)
        before = service.cpu_s()["workers"]
        handler.enqueue_many(watch, [{"cpu_s": BURN_S}] * jobs)
        until(watch, service, "select not exists (select from supervisor.job)", _DEADLINE_S, 0.1)
        return (service.cpu_s()["workers"] - before) / jobs * 1e6 - BURN_S * 1e6
