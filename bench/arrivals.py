"""Jobs that arrive steadily: from each commit to the start of its handler, and what a job costs.

The times of the arrivals are drawn before the run, as of many users who do not know of each other. Several connections
add the jobs, so a slow commit delays no other. Processor time is that of the workers and the server together. The first
fifth of the jobs warms up, and counts only for the processor time.
"""

import argparse
import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import psycopg

from bench.drain import against, peers
from bench.latency import Ear
from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed, install
from bench.peers.registry import PEERS
from bench.tools.distance import away, delay_option
from bench.tools.ground import Ground, in_turns, opened, server_options, until
from bench.tools.jobs import SOCKET
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, percentile, readable

HELP: Final = "from commit to handler start while jobs arrive steadily, and the processor time of each"
_OWN: Final = "service"
_AT_MOST: Final = 1.2
_DEADLINE_S: Final = 120.0


class Arrived(NamedTuple):
    """One round: the rate that the producer has reached, and then milliseconds."""

    rate: float
    p50: float
    p99: float
    call_p50: float
    cpu: float


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rates", default="20,200,1000", metavar="N,...", help="jobs a second (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=6, metavar="S", help="of a round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    delay_option(parser)
    against(parser, ["graphile-worker", "pgqueuer"])
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and its peers in turns."""
    systems = {_OWN: install(PEERS[_OWN], say), **peers(options, say)}
    del systems["bare"]
    with opened(options, say) as ground:

        def one(rate: int, delay_ms: float, name: str, number: int) -> Arrived:
            with ground.database("arrivals", schema=name == _OWN) as direct, away(ground, direct, delay_ms) as url:
                produce = partial(_produce, ground, systems[name], url, rate, max(5, round(rate * options.seconds)))
                if name == _OWN:
                    found = _service(url, options.processes, produce)
                else:
                    found = _peer(systems[name], url, options.processes, produce)
            say(f"round {number}: {rate}/s, {name} p50 {found.p50:.2f} ms, {found.cpu:.2f} ms of processor")
            return found

        found = {
            (rate, delay_ms): in_turns(list(systems), options.rounds, partial(one, rate, delay_ms))
            for delay_ms in options.delay_ms
            for rate in map(int, options.rates.split(","))
        }
        return _report(ground, found, systems, say)


def _service(url: str, processes: int, produce: Callable[..., Arrived]) -> Arrived:
    with (
        psycopg.connect(url, autocommit=True) as watch,
        Ear() as ear,
        BenchService(url, {SOCKET: str(ear.path)}, processes=processes) as service,
    ):
        until(watch, service, "select exists (select from supervisor.waiting)", 30)
        return produce(ear.heard, lambda: sum(service.cpu_s().values()))


def _peer(peer: Installed, url: str, processes: int, produce: Callable[..., Arrived]) -> Arrived:
    run_command(peer, "setup", url)
    with Crew(peer, url, processes=processes, concurrency=10, mode="latency") as crew:
        crew.go()
        time.sleep(0.5)
        return produce(crew.seen, crew.cpu_s)


def _produce(
    ground: Ground, producer: Installed, url: str, rate: int, jobs: int,
    started: Callable[[int, float], dict[int, int]], cpu_s: Callable[[], float],
) -> Arrived:  # fmt: skip
    before = cpu_s() + ground.server.cpu_s()
    times = run_command(producer, "arrive", url, jobs, rate)
    seen = started(jobs, _DEADLINE_S)
    cpu_ms = (cpu_s() + ground.server.cpu_s() - before) * 1000 / jobs
    # A notification may overtake the commit's answer to the producer.
    took, whole = (
        [max(0.0, (seen[n] - times[since][n]) / 1e6) for n in range(jobs // 5, jobs)] for since in ("sent", "called")
    )
    reached = jobs * 1e9 / (max(times["sent"]) - min(times["called"]))
    return Arrived(reached, percentile(took, 50), percentile(took, 99), percentile(whole, 50), cpu_ms)


def _report(
    ground: Ground, found: dict[tuple[int, float], dict[str, list[Arrived]]], systems: dict[str, Installed], say: Say
) -> Report:
    rows, shown, figures = [], [], []
    said: dict[int, str] = {}
    for (rate, delay_ms), rounds in found.items():
        usual = {
            name: Arrived(*(Summary.of(column).median for column in zip(*each, strict=True)))
            for name, each in rounds.items()
        }
        for name, one in usual.items():
            title = name if name == _OWN else f"{name} {systems[name].version}"
            p50 = Summary.of([each.p50 for each in rounds[name]])
            rows.append((f"{rate}/s, {title}", f"{delay_ms:g}", *map(readable, one), f"{p50.low:.2f}-{p50.high:.2f}"))
            figures.append({"asked": rate, "delay_ms": delay_ms, "system": name, **one._asdict()})
        ours = usual.pop(_OWN)
        if rate not in said or not delay_ms:
            said[rate] = f"{ours.p50:.1f} ms at {rate:,} jobs a second"
        if usual and not delay_ms:
            name, best = min(usual.items(), key=lambda item: item[1].p50)
            said[rate] += f" ({name}: {best.p50:.1f} ms)"
            shown.append(
                Shown(
                    f"arrivals-{rate}", f"{rate} a second: p50; processor",
                    f"<= {_AT_MOST} x {name}'s {best.p50:.2f} ms; <= its {best.cpu:.2f} ms",
                    f"{ours.p50:.2f} ms; {ours.cpu:.2f} ms", ours.p50 <= _AT_MOST * best.p50 and ours.cpu <= best.cpu,
                )
            )  # fmt: skip
    columns = ("", "ms away", "added/s", "p50 ms", "p99 ms", "p50 from the call", "processor ms", "spread of p50")
    table = Table("arrivals", columns, rows)
    say(table.markdown())
    line = f"from commit to handler start, {', '.join(said.values())}"
    facts = {**ground.facts(), "rows": figures}
    return Report(f"arrivals: {line} ({ground.where()})", facts, [table], shown=shown)
