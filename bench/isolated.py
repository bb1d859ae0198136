"""Empty jobs that run alone in a process: `isolated=True`, `isolated="reuse"`, and RQ's forking worker on Redis.

All sides have the same number of workers. The rate counts from the first start of a backlog to the
last. Pickup is the time from the enqueue of a single job to its start. Both queues keep finished jobs.
Redis writes nothing to disk.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import psycopg

from bench.peers.env import install
from bench.peers.registry import Peer
from bench.tools.ground import Ground, in_turns, opened, server_options
from bench.tools.isolated_jobs import KIND, REUSING_KIND, starts
from bench.tools.redis_server import redis_server
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.tools.stats import Summary
from supervisor import NewJob, enqueue_many

HELP: Final = "empty jobs with isolated=True, and on RQ's forking worker; needs redis-server"
_RQ: Final = Peer("rq", "python", "rq_side", packages=("rq",))
_PICKUPS: Final = 20
_RATE: Final = "jobs a second"
_TITLE: Final = "Empty jobs, each in a new process"
_TARGETS: Final = (("supervisor", "isolated jobs a second", 1), ("reuse", "jobs a second in reused processes", 4))
_Enqueue = Callable[[Path, int], float]
"""Adds jobs, and returns the time at which the queue's own function was called."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=200, metavar="N", help="jobs per backlog (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    parser.add_argument("--alone", action="store_true", help="leave out RQ")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure all in turns."""
    rq = () if options.alone else install(_RQ, say).command
    with opened(options, say) as ground:
        sides = ["supervisor", "reuse", *(["RQ"] if rq else [])]
        found = in_turns(sides, options.rounds, lambda name, _: _measure(ground, name, rq, options))
    rows = [
        (figure, *(f"{statistics.median(one[figure] for one in rounds):,.1f}" for rounds in found.values()))
        for figure in found["supervisor"][0]
    ]
    table = Table("isolated", ("", *found), rows)
    say(table.markdown())
    shown = []
    for side, what, target in _TARGETS if rq else ():
        ratios = [ours[_RATE] / theirs[_RATE] for ours, theirs in zip(found[side], found["RQ"], strict=True)]
        shown.append(Shown.at_least("isolated", what, target, "RQ", Summary.of(ratios)))
    against = f", {shown[0].measured} the rate of RQ" if shown else ""
    line = f"isolated: {rows[0][1]} jobs a second{against} ({options.processes} processes; {ground.where()})"
    rates = {side: [one[_RATE] for one in rounds] for side, rounds in found.items()}
    compared = [Comparison.of_rates(_TITLE, rates["supervisor"], {"RQ": rates["RQ"]}, equal_to=["RQ"])] if rq else []
    return Report(line, {**ground.facts(), "rounds": found}, [table], shown=shown, comparisons=compared)


def _measure(ground: Ground, name: str, rq: tuple[str, ...], options: argparse.Namespace) -> dict[str, float]:
    kind = REUSING_KIND if name == "reuse" else KIND
    side = _rq(rq, options.processes) if name == "RQ" else _supervisor(ground, kind, options.processes)
    with tempfile.TemporaryDirectory() as notes, side as enqueue:
        waits = []
        for number in range(_PICKUPS):
            time.sleep(0.1)  # the previous process has exited
            began = enqueue(Path(notes, "pickup"), 1)
            waits.append(starts(Path(notes, "pickup"), number + 1)[-1] - began)
        enqueue(Path(notes, "backlog"), options.jobs + 1)
        times = starts(Path(notes, "backlog"), options.jobs + 1)
    return {_RATE: options.jobs / (max(times) - min(times)), "pickup, ms": 1000 * statistics.median(waits)}


@contextmanager
def _supervisor(ground: Ground, kind: str, processes: int) -> Iterator[_Enqueue]:
    with (
        ground.database("isolated") as url,
        BenchService(url, handlers="bench.tools.isolated_handler", processes=processes),
        psycopg.connect(url, autocommit=True) as conn,
    ):

        def enqueue(notes: Path, count: int) -> float:
            began = time.monotonic()
            enqueue_many(conn, [NewJob(kind, {"notes": str(notes)})] * count)
            return began

        yield enqueue


@contextmanager
def _rq(command: tuple[str, ...], processes: int) -> Iterator[_Enqueue]:
    with redis_server() as port, ExitStack() as stack:

        def started(role: str) -> subprocess.Popen[str]:
            words = [*command, role, str(port)]
            output = subprocess.PIPE if role == "enqueue" else None
            process = stack.enter_context(
                subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=output, text=True)
            )
            stack.callback(process.kill)  # a worker of RQ does not always exit after SIGTERM
            return process

        for _ in range(processes):
            started("work")
        producer = started("enqueue")

        def enqueue(notes: Path, count: int) -> float:
            assert producer.stdout is not None
            print(count, notes, file=producer.stdin, flush=True)
            return float(producer.stdout.readline())

        yield enqueue
