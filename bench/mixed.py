"""Typical application jobs: a payload of 2 kB, and an async handler that waits 5 ms as if for another service.

First each queue empties a backlog, as in `drain`. Then jobs arrive one at a time, about 65 a second, and the bench
measures the time to their start, as in `latency`.
"""

import argparse
from dataclasses import replace
from functools import partial
from typing import Final

from bench import drain, latency
from bench.peers.env import install
from bench.peers.registry import PEERS
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary, readable
from bench.tools.workload import CALLS

HELP: Final = "handlers that wait 5 ms, with payloads of 2 kB: jobs a second, and the time to a start under light load"
SERVICE: Final = "service"
GRAPHILE: Final = "graphile-worker"
AT_LEAST: Final = {"pgqueuer": 3.0, "procrastinate": 20.0}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--jobs", type=int, default=30_000, metavar="N", help="jobs in the backlog (default: %(default)s)"
    )
    parser.add_argument(
        "--singles", type=int, default=300, metavar="N", help="jobs added singly (default: %(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument(
        "--processes", type=int, default=4, metavar="N", help="workers per queue (default: %(default)s)"
    )
    parser.add_argument(
        "--concurrency", type=int, default=200, metavar="N", help="jobs a process runs at once (default: %(default)s)"
    )
    drain.against(parser, (GRAPHILE, *AT_LEAST))
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each queue in turns."""
    settings = {"processes": options.processes, "concurrency": options.concurrency}
    others = {
        name: replace(one, peer=replace(one.peer, **settings), workload=CALLS)
        for name, one in drain.peers(options, say).items()
        if name != "bare"
    }
    own = replace(install(PEERS[SERVICE], say), workload=CALLS)
    with opened(options, say) as ground:

        def emptied(name: str, number: int) -> drain.Round:
            if name == SERVICE:
                found = drain.service_round(ground, options.jobs, settings, True, "mixed", CALLS)
            else:
                measure = partial(drain.peer_round, ground, options.jobs, others[name], "mixed")
                found = drain.tried(name, measure, again=True, say=say)
            say(f"round {number}: {name} {readable(found.rate)} jobs/s")
            return found

        def started(name: str, number: int) -> latency.Round:
            if name == SERVICE:
                found = latency.service_round(ground, own, options.singles, options.processes, "mixed")
            else:
                found = latency.peer_round(ground, others[name], options.singles, "mixed")
            say(f"round {number}: {name} p50 {found.p50:.2f} ms, p99 {found.p99:.2f} ms")
            return found

        backlogs = in_turns([SERVICE, *others], options.rounds, emptied)
        singles = in_turns([SERVICE, *others], options.rounds, started)

    rates = {name: Summary.of([one.rate for one in found]) for name, found in backlogs.items()}
    ratios = {name: drain.ratio(backlogs[SERVICE], backlogs[name]) for name in others}
    p99 = {name: Summary.of([one.p99 for one in found]).median for name, found in singles.items()}
    rows = [
        (
            f"{name} {others[name].version}" if name in others else name,
            readable(rate.median),
            f"{readable(rate.low)}-{readable(rate.high)}",
            *(
                readable(Summary.of([one.cpu_us[who] for one in backlogs[name]]).median)
                for who in ("workers", "server")
            ),
            f"{ratios[name].median:.2f} x" if name in others else "-",
            f"{Summary.of([one.p50 for one in singles[name]]).median:.2f}",
            f"{p99[name]:.2f}",
        )
        for name, rate in rates.items()
    ]
    table = Table(
        "mixed", ("", "jobs/s", "spread", "worker CPU us", "server CPU us", "service / row", "p50 ms", "p99 ms"), rows
    )
    say(table.markdown())
    shown = [
        Shown.at_least("mixed-rate", "handlers that wait 5 ms: jobs/s", least, name, ratios[name])
        for name, least in AT_LEAST.items()
        if name in others
    ]
    if GRAPHILE in others:
        wanted, reached = f"<= {GRAPHILE}'s {p99[GRAPHILE]:.2f} ms", p99[SERVICE] <= p99[GRAPHILE]
        shown.append(Shown("mixed-p99", "latency, light load: p99", wanted, f"{p99[SERVICE]:.2f} ms", reached))
    return Report(
        f"mixed: {readable(rates[SERVICE].median)} jobs/s with handlers that wait 5 ms and payloads of 2 kB; under "
        f"light load 99 of 100 start within {p99[SERVICE]:.2f} ms ({options.processes} workers of "
        f"{options.concurrency} slots; {ground.where()})",
        {**ground.facts(), "settings": settings, "p99_ms": p99,
         "jobs_per_s": {name: one.as_dict() for name, one in rates.items()}},
        [table],
        Chart("mixed", "jobs/s", "bars", {name: [one.median] for name, one in rates.items()}),
        shown,
    )  # fmt: skip
