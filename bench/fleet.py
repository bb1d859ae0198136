"""What more supervisors cost the database, and how soon a job starts when most of them cannot take it.

Each side has one database, and one fleet that grows to each size in turn. A supervisor has one worker, and serves the
default queue and a queue of its own. Jobs are enqueued one by one, at random intervals, and wait for 50 ms. A job's
time runs from before its enqueue to the first line of its handler. The server's time is that of the supervisors'
connections. Only `idle` and `steady` are measured at every size, and the other rows at the largest.
"""

import argparse
import collections
import itertools
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

import psycopg

from bench.tools import machine
from bench.tools.ground import Conn, Ground, in_turns, opened, server_options, until
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.tools.stats import percentile
from bench.versus import checkout

HELP: Final = "the server's time and the time to start with 1, 5 and 20 supervisors, against a release"
ROWS: Final = {
    "idle": "no jobs",
    "steady": "60 jobs/s",
    "busy": "300 jobs/s",
    "other-queue": "all but one serve other queues",
    "stopped": "one is stopped",
    "full": "all but one are full",
    "burst": "bursts of computing jobs",
    "deploy": "a rolling deploy",
}
_THIS: Final = "this tree"
_RELEASE: Final = "956e0b29"
_RATES: Final = {"steady": 60, "busy": 300}
_MOST_COST: Final = {"steady": 0.6, "busy": 0.5}
_MOST_DELAY_MS: Final = 100
_SLOTS: Final = 10  # the default
_WAIT_S: Final = 0.05
_COMPUTE_S: Final = 0.1
_BURST_GAPS_S: Final = (0.0, 0.002, 0.01)
_WARM_SHARE: Final = 0.3
_DEADLINE_S: Final = 120.0
_FIGURES: Final = {
    "server_ms_per_s": "server ms a second",
    "server_ms": "server ms a job",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "most_jobs": "most jobs in one supervisor",
    "used": "supervisors with a job",
}

Figures = dict[str, float]
Side = dict[tuple[str, int], Figures]
"""The figures of one side, by row and size."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", type=_rows, default=list(ROWS), metavar="NAME,...", help=f"of {', '.join(ROWS)}")
    parser.add_argument("--sizes", default="1,5,20", metavar="N,...", help="supervisors (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=10, metavar="S", help="of each row (default: %(default)s)")
    parser.add_argument(
        "--settle", type=float, default=12, metavar="S", help="time to wait before `idle` (default: %(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="rounds of each side (default: %(default)s)")
    parser.add_argument(
        "--versus", default=_RELEASE, metavar="COMMIT", help="or 'none' (default: %(default)s, which is release 0.11.0)"
    )
    server_options(parser)


def _rows(text: str) -> list[str]:
    if unknown := set(text.split(",")) - ROWS.keys():
        raise argparse.ArgumentTypeError(f"there is no row {', '.join(sorted(unknown))}")
    return [name for name in ROWS if name in text.split(",")]


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure this tree and the release in turns."""
    sizes = sorted(map(int, options.sizes.split(",")))
    with opened(options, say) as ground, nullcontext() if options.versus == "none" else checkout(options.versus) as old:
        trees = {_THIS: ROOT} | ({options.versus: old} if old else {})

        def one(name: str, _: int) -> Side:
            found: Side = {}
            with _fleet(ground, trees[name], options.seconds, options.settle) as fleet:
                for size in sizes:
                    for row in options.rows:
                        if size == sizes[-1] or row in ("idle", "steady"):
                            fleet.grow(size)
                            found[row, size] = figures = fleet.measure(row)
                            said = ", ".join(f"{value:.2f} {_FIGURES[key]}" for key, value in figures.items())
                            say(f"{name}, {size} supervisors, {ROWS[row]}: {said}")
            return found

        sides = {name: _medians(rounds) for name, rounds in in_turns(list(trees), options.rounds, one).items()}
    return _report(ground, sides, sizes[-1], say)


@contextmanager
def _fleet(ground: Ground, tree: Path, seconds: float, settle_s: float) -> Iterator[Fleet]:
    with tempfile.TemporaryDirectory(prefix="bench-fleet-") as place, ground.database("fleet", schema=False) as url:
        migrate = [sys.executable, "-m", "supervisor", "migrate"]
        subprocess.run(migrate, cwd=tree, env={"SUPERVISOR_DATABASE_URL": url}, check=True, capture_output=True)
        shutil.copy(ROOT / "bench/tools/drawn_jobs.py", place)
        with psycopg.connect(url, autocommit=True) as conn, ExitStack() as stack:
            fleet = Fleet(conn, url, tree, Path(place), seconds, settle_s)
            stack.callback(fleet.stop)
            yield fleet


class Fleet:
    """The supervisors of *tree* on one database. Their handlers and the notes of their jobs are in *place*."""

    def __init__(self, conn: Conn, url: str, tree: Path, place: Path, seconds: float, settle_s: float) -> None:
        self._conn = conn
        self._url = url
        self._tree = tree
        self._seconds = seconds
        self._settle_s = settle_s
        self._notes = place / "notes"
        self._env = {"BENCH_NOTES": str(self._notes), "PYTHONPATH": f"{tree}:{place}"}
        self._services: list[BenchService] = []
        self._numbers = itertools.count()

    def grow(self, size: int) -> None:
        """Start supervisors until there are *size*."""
        while len(self._services) < size:
            self._services.append(self._start(len(self._services)))

    def stop(self) -> None:
        """Stop all supervisors at once."""
        with ThreadPoolExecutor(len(self._services) or 1) as threads:
            list(threads.map(lambda service: service.__exit__(None, None, None), self._services))

    def measure(self, row: str) -> Figures:
        """Measure one of ROWS."""
        if row == "idle":
            return self._idle()
        rate = _RATES.get(row, _RATES["steady"])
        self._stream(rate, _WARM_SHARE * self._seconds)
        rows: dict[str, Callable[[], Figures]] = {
            "other-queue": lambda: self._stream(rate, self._seconds, "own-0"),
            "stopped": self._one_stopped,
            "full": self._all_but_one_full,
            "burst": self._bursts,
            "deploy": self._rolling_deploy,
        }
        return rows[row]() if row in rows else self._stream(rate, self._seconds)

    def _start(self, number: int) -> BenchService:
        settings = {"handlers": "drawn_jobs", "processes": 1, "queues": f"default,own-{number}"}
        return BenchService(self._url, self._env, self._tree, **settings).__enter__()

    # ---- rows

    def _idle(self) -> Figures:
        self._stream(_RATES["steady"], self._seconds / 20)
        time.sleep(self._settle_s)
        before = self._server_ms()
        time.sleep(self._seconds)
        return {"server_ms_per_s": self._server_ms_since(before) / self._seconds}

    def _one_stopped(self) -> Figures:
        group = self._services[-1].pid
        os.killpg(group, signal.SIGSTOP)
        try:
            return self._stream(_RATES["steady"], self._seconds)
        finally:
            os.killpg(group, signal.SIGCONT)

    def _all_but_one_full(self) -> Figures:
        """The jobs begin as soon as the slots are taken, before any supervisor can have reported that."""
        others = range(1, len(self._services))
        with self._conn.transaction():
            for number, _ in itertools.product(others, range(_SLOTS)):
                self._enqueue("async-1", f"own-{number}", wait_s=self._seconds + 3)
        until(self._conn, None, "select not exists (select from supervisor.job where lease is null)", _DEADLINE_S)
        figures = self._stream(_RATES["steady"], self._seconds)
        self._until_empty()
        return figures

    def _rolling_deploy(self) -> Figures:
        """Each new supervisor is ready before an old one is told to stop."""
        ended = threading.Event()

        def replace() -> None:
            for number in itertools.cycle(range(len(self._services))):
                old, self._services[number] = self._services[number], self._start(number)
                old.__exit__(None, None, None)
                if ended.is_set():
                    return

        with ThreadPoolExecutor(1) as thread:
            replacing = thread.submit(replace)
            try:
                figures = self._stream(_RATES["steady"], 2 * self._seconds)
            finally:
                ended.set()
            replacing.result()
        del figures["server_ms"]  # connections have ended meanwhile
        return figures

    def _bursts(self) -> Figures:
        """Each burst has one job for each supervisor. The figures are means."""
        shares = []
        for gap_s in _BURST_GAPS_S * max(1, round(self._seconds / 4)):
            self._notes.write_text("")
            numbers = []
            for _ in self._services:
                numbers.append(self._enqueue("thread-0", "default", compute_s=_COMPUTE_S))
                time.sleep(gap_s)
            shares.append(collections.Counter(pid for pid, _ in self._starts(numbers).values()))
            self._until_empty()
            time.sleep(self._seconds / 20)
        return {
            "most_jobs": statistics.mean(max(share.values()) for share in shares),
            "used": statistics.mean(map(len, shares)),
        }

    def _stream(self, rate: int, seconds: float, queue: str = "default") -> Figures:
        self._notes.write_text("")
        rng, sent, before = random.Random(1), dict[int, float](), self._server_ms()
        due_at = time.monotonic()
        for _ in range(max(1, round(rate * seconds))):
            due_at += rng.expovariate(rate)
            time.sleep(max(0.0, due_at - time.monotonic()))
            called_at = time.monotonic()
            sent[self._enqueue("async-0", queue, wait_s=_WAIT_S)] = called_at
        waits = [1000 * (started - sent[n]) for n, (_, started) in self._starts(list(sent)).items()]
        server_ms = self._server_ms_since(before) / len(sent)
        until(self._conn, None, "select not exists (select from supervisor.job where kind = 'async-0')", _DEADLINE_S)
        return {"server_ms": server_ms, "p50_ms": percentile(waits, 50), "p99_ms": percentile(waits, 99)}

    # ---- jobs and the server

    def _enqueue(self, kind: str, queue: str, *, wait_s: float = 0.0, compute_s: float = 0.0) -> int:
        n = next(self._numbers)
        payload = json.dumps({"n": n, "before_s": compute_s, "wait_s": wait_s, "after_s": 0.0, "waits": 1})
        self._conn.execute("select supervisor.enqueue(%s, %s::jsonb, queue => %s)", [kind, payload, queue])
        return n

    def _starts(self, numbers: Sequence[int]) -> dict[int, tuple[int, float]]:
        """Wait until these jobs have ended. Return the process and the start of each."""
        deadline = time.monotonic() + _DEADLINE_S
        while True:
            notes = (line.split() for line in self._notes.read_text().split("\n")[:-1])
            starts = {int(n): (int(pid), float(started)) for n, pid, started, _ in notes}
            if starts.keys() >= set(numbers):
                return {n: starts[n] for n in numbers}
            if time.monotonic() > deadline:
                raise RuntimeError(f"{len(set(numbers) - starts.keys())} jobs have not run after {_DEADLINE_S:g} s")
            time.sleep(0.05)

    def _until_empty(self) -> None:
        until(self._conn, None, "select not exists (select from supervisor.job)", _DEADLINE_S)

    def _server_ms(self) -> dict[int, float]:
        """The processor time so far of each connection of the supervisors."""
        used = {}
        for (pid,) in self._conn.execute(
            "select pid from pg_stat_activity"
            " where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()"
        ):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just been closed
                used[pid] = machine.running_ns(pid) / 1e6
        return used

    def _server_ms_since(self, before: dict[int, float]) -> float:
        return sum(used - before.get(pid, 0.0) for pid, used in self._server_ms().items())


def _medians(rounds: list[Side]) -> Side:
    return {
        case: {key: statistics.median(one[case][key] for one in rounds) for key in figures}
        for case, figures in rounds[0].items()
    }


def _report(ground: Ground, sides: dict[str, Side], largest: int, say: Say) -> Report:
    ours, *others = sides.values()
    cases = sorted(ours, key=lambda case: (list(ROWS).index(case[0]), case[1]))
    table = Table(
        "fleet",
        ("", "supervisors", "figure", *sides),
        [
            (ROWS[row], str(size), _FIGURES[key], *(f"{side[row, size][key]:.2f}" for side in sides.values()))
            for row, size in cases
            for key in ours[row, size]
        ],
    )
    say(table.markdown())
    shown = [
        target
        for theirs in others
        for row, size in cases
        if size == largest
        for target in _targets(row, ours[row, size], theirs[row, size])
    ]
    costs = [f"{ours[row, size]['server_ms']:.1f} ms with {size}" for row, size in cases if row == "steady"]
    summary = f"a single job costs the server {', '.join(costs)} supervisors" if costs else f"{largest} supervisors"
    figures = {name: {f"{row}-{size}": side[row, size] for row, size in cases} for name, side in sides.items()}
    return Report(f"fleet: {summary} ({ground.where()})", {**ground.facts(), "sides": figures}, [table], shown=shown)


def _targets(row: str, ours: Figures, theirs: Figures) -> Iterator[Shown]:
    def at_most(key: str, factor: float) -> Shown:
        ratio = ours[key] / max(theirs[key], 1e-3)
        figure = f"{ROWS[row]}: {_FIGURES[key]}"
        return Shown(f"fleet-{row}-{key}", figure, f"<= {factor:g} x", f"{ratio:.2f} x", ratio <= factor)

    if row == "idle":
        yield at_most("server_ms_per_s", 1.2)  # ten seconds hold few statements, so this varies
    elif row == "burst":
        yield at_most("most_jobs", 1)
    elif row in _MOST_COST:
        yield from (at_most("server_ms", _MOST_COST[row]), at_most("p50_ms", 1), at_most("p99_ms", 1))
    else:
        delay_ms = ours["p99_ms"] - theirs["p99_ms"]
        wanted = f"<= {_MOST_DELAY_MS} ms more"
        yield Shown(f"fleet-{row}", f"{ROWS[row]}: p99", wanted, f"{delay_ms:+.0f} ms", delay_ms <= _MOST_DELAY_MS)
