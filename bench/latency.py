"""From a job's commit, and from the call of `enqueue`, to the start of its handler, on an idle system.

A producer in its own process adds one job at a time, with a pause of some milliseconds before each. It reads the clock
before it calls `enqueue` and when its commit returns. The handler reads the same clock in its first line. The baseline
is the fastest that LISTEN allows: a bare asyncpg loop that claims when it is notified. Each queue is alone on the
server and is restarted for each round. The first jobs of a round warm up the connections and are not counted.
"""

import argparse
import os
import socket
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import psycopg

from bench.drain import against, peers
from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed, install
from bench.peers.registry import PEERS
from bench.tools.ground import Ground, in_turns, opened, processes_option, server_options, until
from bench.tools.jobs import SOCKET, mark
from bench.tools.report import Chart, Comparison, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, percentile

HELP: Final = "from a job's commit to its handler's start on an idle system, against a bare LISTEN loop"
_WARM: Final = 20
_DEADLINE_S: Final = 60.0
_PAUSE_MS: Final = (5.0, 25.0)
# These peers get fewer jobs: when a queue polls instead of listening, a job may wait for seconds.
_SLOW: Final = {"procrastinate": 200}


@dataclass(frozen=True, slots=True)
class Round:
    """Percentiles of one round, in milliseconds: from the commit, and from the call of `enqueue`."""

    jobs: int
    p50: float
    p99: float
    call_p50: float
    call_p99: float


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: 300, or 1000 if --full)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    processes_option(parser)
    against(parser)
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and its peers in turns."""
    jobs = options.jobs or (1000 if options.full else 300)
    others = peers(options, say)
    own = install(PEERS["service"], say)
    with opened(options, say) as ground:

        def one(name: str, number: int) -> Round:
            if name == "service":
                found = service_round(ground, own, jobs, options.processes, f"latency_{number}")
            else:
                found = peer_round(ground, others[name], min(jobs, _SLOW.get(name, jobs)), f"latency_{number}")
            say(f"round {number}: {name} p50 {found.p50:.2f} ms, p99 {found.p99:.2f} ms")
            return found

        rounds = in_turns(["service", *others], options.rounds, one)
        return _report(ground, rounds, others, {"jobs": jobs, "processes": options.processes}, say)


def service_round(ground: Ground, own: Installed, jobs: int, processes: int, database: str) -> Round:
    """Measure one round of the service, with jobs from the producer *own*."""
    with (
        ground.database(database) as url,
        psycopg.connect(url, autocommit=True) as watch,
        Ear() as ear,
        BenchService(url, {SOCKET: str(ear.path), **own.workload.env}, processes=processes) as service,
    ):
        until(watch, service, "select exists (select from supervisor.waiting)", 30)
        kind = {"BENCH_KIND": mark.kind}
        sent = run_command(own, "produce", url, jobs + _WARM, *_PAUSE_MS, env=kind)
        return _round(sent, ear.heard(jobs + _WARM, _DEADLINE_S))


def peer_round(ground: Ground, peer: Installed, jobs: int, database: str) -> Round:
    """Measure one round of a peer, with jobs from its own producer."""
    with ground.database(database, schema=False) as url:
        run_command(peer, "setup", url)
        # Use one process, because several would compete for the only job.
        with Crew(peer, url, processes=1, concurrency=10, mode="latency") as crew:
            crew.go()
            time.sleep(0.5)
            sent = run_command(peer, "produce", url, jobs + _WARM, *_PAUSE_MS)
            return _round(sent, crew.seen(jobs + _WARM, _DEADLINE_S))


def _round(times: dict[str, list[int]], seen: dict[int, int]) -> Round:
    # A notification may overtake the commit's answer to the producer.
    took, whole = (
        [max(0.0, (seen[n] - at) / 1e6) for n, at in enumerate(times[since]) if n >= _WARM]
        for since in ("sent", "called")
    )
    return Round(len(took), percentile(took, 50), percentile(took, 99), percentile(whole, 50), percentile(whole, 99))


class Ear:
    """Receives the start times of handlers as datagrams. It reads at once, because a few unread ones block senders."""

    def __init__(self) -> None:
        self._place = tempfile.TemporaryDirectory(prefix="bench-ear-")
        self.path = Path(self._place.name) / "ear"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._found: dict[int, int] = {}
        self._thread = threading.Thread(target=self._read, daemon=True)

    def __enter__(self) -> Self:
        self._socket.bind(os.fspath(self.path))
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
            end.sendto(b"", os.fspath(self.path))
        self._thread.join(10)
        self._socket.close()
        self._place.cleanup()

    def heard(self, count: int, deadline_s: float) -> dict[int, int]:
        """Wait until *count* jobs have started. Return their start times in nanoseconds."""
        deadline = time.monotonic() + deadline_s
        while len(self._found) < count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{len(self._found)} of {count} jobs started within {deadline_s:g} s")
            time.sleep(0.01)
        return dict(self._found)

    def _read(self) -> None:
        while word := self._socket.recv(64):
            n, at = map(int, word.split())
            self._found[n] = at


def _report(
    ground: Ground, rounds: dict[str, list[Round]], others: dict[str, Installed], settings: dict[str, Any], say: Say,
) -> Report:  # fmt: skip
    p50 = {name: Summary.of([one.p50 for one in found]) for name, found in rounds.items()}
    p99 = {name: Summary.of([one.p99 for one in found]) for name, found in rounds.items()}
    call_p50 = {name: Summary.of([one.call_p50 for one in found]) for name, found in rounds.items()}
    call_p99 = {name: Summary.of([one.call_p99 for one in found]) for name, found in rounds.items()}
    table = Table(
        "latency",
        ("", "p50 ms", "spread", "p99 ms", "spread", "p50 / bare loop", "p50 from the call", "p99 from the call"),
        [
            (
                f"{name} {others[name].version}" if name in others and name != "bare" else name,
                f"{p50[name].median:.2f}", f"{p50[name].low:.2f}-{p50[name].high:.2f}",
                f"{p99[name].median:.2f}", f"{p99[name].low:.2f}-{p99[name].high:.2f}",
                f"{p50[name].median / max(p50['bare'].median, 1e-3):.2f} x",
                f"{call_p50[name].median:.2f}", f"{call_p99[name].median:.2f}",
            )
            for name in rounds
        ],
    )  # fmt: skip
    say(table.markdown())
    ratio = p50["service"].median / max(p50["bare"].median, 1e-3)
    line = (
        f"latency: {p50['service'].median:.2f} ms from commit to handler start (p99 {p99['service'].median:.2f} ms) on "
        f"an idle system, {ratio:.2f} x the time of a bare LISTEN loop, and {call_p50['service'].median:.2f} ms from "
        f"the call of `enqueue` ({settings['processes']} workers, {settings['jobs']} jobs a round; {ground.where()})"
    )
    shown = [
        Shown(
            "latency-bare", "latency, idle system: p50", "<= 1.4 x the bare loop",
            f"{ratio:.2f} x ({p50['service'].median:.2f} ms)", ratio <= 1.4,
        )
    ]  # fmt: skip
    if "graphile-worker" in rounds:
        for word, figures in (("p50", p50), ("p99", p99)):
            ours, theirs = figures["service"].median, figures["graphile-worker"].median
            shown.append(
                Shown(
                    f"latency-{word}", f"latency, idle system: {word}", f"<= 1.2 x graphile-worker's {theirs:.2f} ms",
                    f"{ours:.2f} ms", ours <= 1.2 * theirs,
                )
            )  # fmt: skip
    chart = Chart(
        "latency, p50: from commit to handler start", "ms", "bars",
        {name: [one.median] for name, one in p50.items()},
        spread={name: (one.low, one.high) for name, one in p50.items()},
    )  # fmt: skip
    queues = {name: [one.p50 for one in rounds[name]] for name in others if name != "bare"}
    own = [one.p50 for one in rounds["service"]]
    comparisons = [Comparison.of_times("Time to start a job on an idle system", own, queues)] if queues else []
    return Report(
        line,
        {
            **ground.facts(),
            "settings": settings,
            "p50_ms": {name: one.as_dict() for name, one in p50.items()},
            "p99_ms": {name: one.as_dict() for name, one in p99.items()},
            "p50_from_call_ms": {name: one.as_dict() for name, one in call_p50.items()},
            "p99_from_call_ms": {name: one.as_dict() for name, one in call_p99.items()},
            "versions": {name: one.version for name, one in others.items()},
        },
        [table],
        chart,
        shown,
        comparisons=comparisons,
    )
