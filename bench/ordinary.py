"""Ordinary workloads: computing, waiting for HTTP, transactions, a mix, and ORM queries, beside other Python queues.

The supervisor has one configuration for all of them, and also runs without settings. Each other queue is set up for the
workload: one job at a time on each core for computing, and as many slots as the supervisor has for the others. The
clock runs from the call that enqueues the backlog to the end of its last job. Meanwhile, some workloads get an urgent
job every 100 ms.

Each queue first gets a burst of a few seconds, which includes opening its connections, and then a sustained backlog.

Elsewhere: the jobs, and the program of each queue (peers/ordinary/).
"""

import argparse
import itertools
import json
import math
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import psycopg

from bench.drain import against, peers
from bench.peers.env import ROOT, Installed
from bench.peers.registry import PEERS
from bench.tools.distance import Distance
from bench.tools.ground import Ground, in_turns, opened, processes_option, row, server_options
from bench.tools.pooler import pooler
from bench.tools.redis_server import redis_server
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.slow_server import slow_server
from bench.tools.stats import Summary, readable
from bench.tools.workload import EFFECTS

HELP: Final = (
    "computing, HTTP calls, transactions and ORM queries, against Celery, Dramatiq, procrastinate and pgqueuer"
)
OURS: Final = "pg-supervisor"
_DEFAULTS: Final = "pg-supervisor without settings"
_OTHERS: Final = ("celery", "dramatiq", "procrastinate", "pgqueuer")
_ON_REDIS: Final = {name for name in _OTHERS if PEERS[name].redis}
_SUSTAINED_S: Final = 10.0
_WARM_SPEEDUP: Final = 1.5
"""How much faster than its last backlog a queue is expected to run the next one, at most."""
_NEAR_LIMIT: Final = 0.7
_SLOTS: Final = 20
_MS: Final = {"compute": 200, "http": 100, "transaction": 100, "orm": 90}
_URGENT_EVERY_S: Final = 0.1
_URGENT_WITHIN_MS: Final = 250
_DEADLINE_S: Final = 180.0


class Load(NamedTuple):
    """A workload: the jobs of each kind per core in its burst, and the slots per core of other queues."""

    title: str
    jobs: dict[str, int]
    slots: int = _SLOTS
    has_urgent: bool = False
    ms: dict[str, int] = _MS
    is_pooled: bool = False
    target: float = 0.97
    commits_separately: bool = False
    pooler_cleanup: bool = True

    @property
    def commits_alike(self) -> bool:
        """Whether pg-supervisor commits a job's writes as the other queues do: separately from the job."""
        return self.commits_separately or "transaction" not in self.jobs

    def limit(self, cores: int) -> float:
        """The jobs per second that the slots and the cores would allow a queue without any overhead."""
        busy_s = {kind: count * self.ms[kind] / 1000 for kind, count in self.jobs.items()}
        least_s = max(sum(busy_s.values()) / _SLOTS, busy_s.get("compute", 0))
        return cores * sum(self.jobs.values()) / least_s if least_s else math.inf


LOADS: Final = {
    "compute": Load("Jobs that compute for 200 ms", {"compute": 10}, slots=1, has_urgent=True, target=0.92),
    "http": Load("Jobs that wait 100 ms for HTTP", {"http": 400}),
    "transaction": Load("Jobs with a transaction of 100 ms", {"transaction": 400}),
    "mix": Load(
        "A mix of computing and waiting jobs",
        {"compute": 5, "http": 150, "transaction": 150},
        has_urgent=True,
        commits_separately=True,
    ),
    "orm": Load("Jobs that make 30 ORM queries", {"orm": 50}, target=0.92),
    "short-http": Load("Jobs that wait 5 ms for HTTP", {"http": 1000}, ms={"http": 5}, target=1),
    "short-transaction": Load("Jobs with one insert", {"transaction": 1000}, ms={"transaction": 0}, target=0.9),
    "pooled-transaction": Load(
        "Jobs with one insert, behind PgBouncer", {"transaction": 1000}, ms={"transaction": 0}, is_pooled=True, target=0
    ),
}
_DISTANT: Final = ("http", "transaction", "short-transaction")


class Result(NamedTuple):
    """Jobs per second, sustained and in the burst, and the median time from the enqueue of an urgent job to its end."""

    rate: float
    burst_rate: float
    urgent_ms: float | None


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--loads", metavar="NAME,...", help=f"default: {', '.join(LOADS)}; with a delay only {', '.join(_DISTANT)}"
    )
    parser.add_argument("--delay-ms", default="0,1", metavar="MS,...", help="to the servers (default: %(default)s)")
    queue_options(parser)


def queue_options(parser: argparse.ArgumentParser) -> None:
    """The options that say which queues run, and for how long."""
    parser.add_argument("--scale", type=float, default=1, help="multiplies the number of jobs (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    processes_option(parser)
    against(parser, _OTHERS)
    server_options(parser)


def other_queues(options: argparse.Namespace, say: Say) -> dict[str, Installed]:
    """Install those of the requested queues that can run on this machine."""
    others = {name: one for name, one in peers(options, say).items() if name in _OTHERS}
    if shutil.which("redis-server") is None and (on_redis := others.keys() & _ON_REDIS):
        say(f"left out: {' and '.join(sorted(on_redis))}, because redis-server is missing: apt install redis-server")
        others = {name: one for name, one in others.items() if name not in on_redis}
    return others


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure all queues in turns, workload by workload."""
    names = options.loads.split(",") if options.loads else list(LOADS)
    if unknown := [name for name in names if name not in LOADS]:
        raise SystemExit(f"unknown workloads: {', '.join(unknown)}; there are {', '.join(LOADS)}")
    others = other_queues(options, say)
    if shutil.which("pgbouncer") is None and (pooled := [name for name in names if LOADS[name].is_pooled]):
        say(f"left out: {' and '.join(pooled)}, because pgbouncer is not on the path: apt install pgbouncer")
        names = [name for name in names if name not in pooled]
    pythons = dict.fromkeys((OURS, _DEFAULTS), sys.executable) | {name: one.command[0] for name, one in others.items()}
    with opened(options, say) as ground, slow_server() as port:

        def one(load: Load, delay_ms: float, who: str, number: int) -> Result:
            with started(ground, who, pythons[who], load, delay_ms, options.processes, port) as queue:
                result = queue.measure(load, options.processes, options.scale)
            say(f"round {number}: {load.title}, {who}: {readable(result.rate)} jobs/s")
            return result

        found = {
            (name, delay_ms): in_turns(list(pythons), options.rounds, partial(one, LOADS[name], delay_ms))
            for delay_ms in map(float, options.delay_ms.split(","))
            for name in names
            if not delay_ms or options.loads or name in _DISTANT
        }
        return _report(ground, found, {name: one.version for name, one in others.items()}, options.processes, say)


class _Queue:
    """A queue whose workers are running: *producer* enqueues its jobs, and they note their ends in *notes*."""

    def __init__(self, producer: subprocess.Popen[str], notes: Path, url: str, log: Path) -> None:
        self._producer, self._notes, self._url, self._log = producer, notes, url, log
        self._numbers = itertools.count()
        self._ended: dict[int, tuple[int, float]] = {}
        self._read_bytes = 0
        self.workers: subprocess.Popen[str] | None = None

    def answer(self) -> None:
        """Wait for the producer's next line."""
        assert self._producer.stdout is not None
        if not self._producer.stdout.readline():
            raise RuntimeError(f"the producer has ended: {self._log.read_text()[-1500:]}")

    def warm_up(self, processes: int) -> None:
        """Run jobs until so many processes have taken one."""
        deadline = time.monotonic() + _DEADLINE_S
        while len({pid for pid, _ in self._ends().values()}) < processes:
            if time.monotonic() > deadline:
                raise RuntimeError(f"fewer than {processes} workers run jobs: {self._log.read_text()[-1500:]}")
            self._wait(self._add([("compute", 5)] * 4 * processes + [("http", 20)] * _SLOTS))

    def measure(self, load: Load, cores: int, scale: float) -> Result:
        """Run a burst, and then larger backlogs until one lasts long enough."""
        burst_rate, _, _ = self._run(load, cores * scale)
        rate, least_s = burst_rate, _SUSTAINED_S * scale
        while True:
            jobs = min(_WARM_SPEEDUP * rate, load.limit(cores)) * least_s
            rate, took_s, urgent_ms = self._run(load, jobs / sum(load.jobs.values()))
            if took_s >= least_s:
                return Result(rate, burst_rate, urgent_ms)

    def _run(self, load: Load, factor: float) -> tuple[float, float, float | None]:
        """Run *factor* times the jobs of *load*. Return their rate, the seconds, and the time of urgent jobs."""
        jobs = [(kind, load.ms[kind]) for kind, count in load.jobs.items() for _ in range(math.ceil(count * factor))]
        random.Random(1).shuffle(jobs)
        began = time.monotonic()
        numbers = self._add(jobs)
        sent: dict[int, float] = {}
        while load.has_urgent and not (sent and numbers <= self._ends().keys()):
            if time.monotonic() > began + _DEADLINE_S:
                break
            time.sleep(_URGENT_EVERY_S)
            now = time.monotonic()
            sent |= dict.fromkeys(self._add([("urgent", 0)]), now)
        ends = self._wait(numbers | sent.keys())
        with psycopg.connect(self._url) as conn:
            written = row(conn, "select count(*) from effect")[0]
            conn.execute("truncate effect")
        if written != (expected := sum(kind == "transaction" for kind, _ in jobs)):
            raise RuntimeError(f"{written} transactions have committed instead of {expected}")
        urgent_ms = 1000 * statistics.median(ends[n][1] - at for n, at in sent.items()) if sent else None
        took_s = max(ends[n][1] for n in numbers) - began
        return len(jobs) / took_s, took_s, urgent_ms

    def _add(self, jobs: list[tuple[str, int]]) -> set[int]:
        assert self._producer.stdin is not None
        numbered = [(kind, next(self._numbers), ms) for kind, ms in jobs]
        print(json.dumps(numbered), file=self._producer.stdin, flush=True)
        self.answer()
        return {n for _, n, _ in numbered}

    def _ends(self) -> dict[int, tuple[int, float]]:
        """The process and the time of each job that has finished. The last line may be incomplete."""
        for line in self._notes.read_bytes()[self._read_bytes :].split(b"\n")[:-1]:
            n, pid, at = line.split()
            self._ended[int(n)] = int(pid), float(at)
            self._read_bytes += len(line) + 1
        return self._ended

    def _wait(self, numbers: set[int]) -> dict[int, tuple[int, float]]:
        deadline = time.monotonic() + _DEADLINE_S
        while not numbers <= (ends := self._ends()).keys():
            if time.monotonic() > deadline or (self.workers is not None and self.workers.poll() is not None):
                raise RuntimeError(f"{len(numbers - ends.keys())} jobs did not end: {self._log.read_text()[-1500:]}")
            time.sleep(0.1)
        return ends


@contextmanager
def started(
    ground: Ground, who: str, python: str, load: Load, delay_ms: float, cores: int, http_port: int
) -> Iterator[_Queue]:
    """The queue *who*, with warm workers. Its broker is as far away as the database."""
    with ExitStack() as stack:

        def distant(url: str) -> str:
            return stack.enter_context(Distance(urlsplit(url).port or 0, delay_ms)).url(url) if delay_ms else url

        is_ours = who in (OURS, _DEFAULTS)
        direct = stack.enter_context(ground.database("ordinary", schema=is_ours))
        with psycopg.connect(direct) as conn:
            conn.execute(EFFECTS)
            conn.execute("create table account as select id, md5(id::text) as name from generate_series(1, 100) id")
            broker = url = distant(direct)
            if load.is_pooled:
                url = distant(stack.enter_context(pooler(conn.info, _SLOTS * cores)))
        if who in _ON_REDIS:
            port = stack.enter_context(redis_server())
            broker = distant(f"redis://127.0.0.1:{port}/0")
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-ordinary-")))
        (place / "notes").touch()
        env = {
            "BENCH_BROKER": broker, "BENCH_DATABASE": url, "BENCH_CORES": str(cores),
            "BENCH_POOLED": "1" if load.is_pooled else "", "BENCH_SEPARATELY": "1" if load.commits_separately else "",
            "BENCH_HTTP_PORT": str(http_port), "BENCH_NOTES": str(place / "notes"),
        }  # fmt: skip
        module = f"bench.peers.ordinary.{'own' if is_ours else who}"
        producer = stack.enter_context(_program([python, "-m", module, "produce"], env, place / "log"))
        queue = _Queue(producer, place / "notes", direct, place / "log")
        queue.answer()
        if is_ours:
            settings: dict[str, object] = {"processes": cores, "listen_database_url": broker}
            if who == OURS:
                settings |= {"concurrency": _SLOTS, "pool_size": "auto"}
            stack.enter_context(BenchService(url, env, handlers=module, pooler_cleanup=load.pooler_cleanup, **settings))
        else:
            words = [python, "-m", module, "work", str(load.slots)]
            queue.workers = stack.enter_context(_program(words, env, place / "log"))
        queue.warm_up(cores)
        yield queue


@contextmanager
def _program(words: list[str], env: dict[str, str], log: Path) -> Iterator[subprocess.Popen[str]]:
    """Run a program during the block. Then kill it, with the processes that it has started."""
    with (
        log.open("a") as errors,
        subprocess.Popen(
            words, cwd=ROOT, env=os.environ | env, stdin=subprocess.PIPE, text=True, start_new_session=True,
            stdout=subprocess.PIPE if words[-1] == "produce" else errors, stderr=errors,
        ) as process,
    ):  # fmt: skip
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _report(
    ground: Ground,
    found: dict[tuple[str, float], dict[str, list[Result]]],
    versions: dict[str, str],
    cores: int,
    say: Say,
) -> Report:
    rows, shown, comparisons = [], [], []
    ratios = {}
    for (name, delay_ms), by_queue in found.items():
        load, key = LOADS[name], f"ordinary-{name}-{delay_ms:g}"
        title = load.title + (f", {delay_ms:g} ms away" if delay_ms else "")
        rates = {who: [one.rate for one in results] for who, results in by_queue.items()}
        for who, results in by_queue.items():
            rate = Summary.of(rates[who])
            urgent = [one.urgent_ms for one in results if one.urgent_ms is not None]
            waited = f"{statistics.median(urgent):.0f}" if urgent else "-"
            spread = f"{readable(rate.low)}-{readable(rate.high)}"
            queue = f"{who} {versions.get(who, '')}".strip()
            burst = readable(statistics.median(result.burst_rate for result in results))
            rows.append((title if who == OURS else "", queue, readable(rate.median), spread, burst, waited))
            if who == OURS and name == "compute":
                reached = statistics.median(urgent) <= _URGENT_WITHIN_MS
                what = f"an urgent job among: {title}"
                shown.append(Shown(f"{key}-urgent", what, f"<= {_URGENT_WITHIN_MS} ms", f"{waited} ms", reached))
        if max(map(max, rates.values())) >= _NEAR_LIMIT * load.limit(cores):
            rows.append(("", "limit of slots and cores", readable(load.limit(cores)), "", "", ""))
        if others := {who: each for who, each in rates.items() if who not in (OURS, _DEFAULTS)}:
            compared = Comparison.of_rates(title, rates[OURS], others)
            if load.target:
                shown.append(Shown.at_least(key, title, load.target, compared.other, compared.speed))
            if load.commits_alike and not delay_ms:
                comparisons.append(compared)
            ratios[title] = compared.speed.median
    table = Table("ordinary", ("workload", "queue", "jobs/s", "spread", "in a burst", "urgent job, ms"), rows)
    say(table.markdown())
    line = "no other queue was run"
    if ratios:
        line = f"{_range(ratios.values())} the rate of the fastest other queue"
    figures = {
        f"{name}, {delay_ms:g} ms": {who: [one._asdict() for one in results] for who, results in by_queue.items()}
        for (name, delay_ms), by_queue in found.items()
    }
    facts = {**ground.facts(), "rounds": figures, "versions": versions}
    return Report(f"ordinary: {line} ({ground.where()})", facts, [table], shown=shown, comparisons=comparisons)


def _range(ratios: Collection[float]) -> str:
    return f"{min(ratios):.2f} to {max(ratios):.2f} x"
