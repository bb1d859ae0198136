"""What the things cost that jobs really use: a transaction, a step, an exception, a key, a log line.

    python -m bench options --rows transaction,step --jobs 1000 --rounds 1     these rows and their baselines
    python -m bench options --delay-ms 1                                       with a database that is 1 ms away

A round starts one service on a fresh database, and the rows take turns on it. Each row first runs a tenth of its jobs
to warm up. Then all its jobs are added in one transaction. The clock runs from the commit to the empty queue. Processor
time is counted until all effects are stored, and the effects are checked.

Round trips are counted by a proxy (tools/distance.py). Without a delay, the timed rounds do not go through it, and one
more round with fewer jobs does.

Elsewhere: the rows (tools/option_rows.py); the loops that are floors (tools/floors.py).
"""

import argparse
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import Any, Final

import psycopg

from bench.tools import floors, machine, pgbench
from bench.tools.distance import Distance
from bench.tools.ground import Conn, Ground, opened, row, server_options, until, until_empty
from bench.tools.option_rows import ROWS, Row
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable
from bench.tools.workload import EFFECTS, NOTHING

HELP: Final = "jobs with a transaction, a step, an exception, a key or a log line, beside empty jobs"
_DEADLINE_S: Final = 180.0
_EFFECTS_S: Final = 10.0
_WARM_PART: Final = 10
_COUNTED_PART: Final = 4
_EMPTY_TIMES: Final = 5  # with --jobs: a few thousand empty jobs are over before all workers are awake


@dataclass(slots=True)
class Round:
    """One measurement of a row. All but the rate is per job."""

    rate: float = 0.0
    service_us: float = 0.0
    server_us: float = 0.0
    trips: float = 0.0


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", default="", metavar="ROW,...", help=f"of {', '.join(ROWS)} (default: all)")
    parser.add_argument(
        "--jobs", type=int, metavar="N",
        help=f"jobs per round, {_EMPTY_TIMES} x as many empty ones (default: each row's own number)",
    )  # fmt: skip
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per row (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    parser.add_argument("--delay-ms", type=float, default=0, metavar="MS", help="added to each round trip (default: 0)")
    parser.add_argument("--no-trips", action="store_true", help="leave out the round that only counts round trips")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the rows in turns."""
    sizes = _sizes(options)
    rounds: dict[str, list[Round]] = {name: [] for name in sizes}
    with opened(options, say) as ground, Distance(ground.server.port, options.delay_ms) as proxy:
        for number in range(1, options.rounds + 1):
            with _stage(ground, proxy if options.delay_ms else None, options.processes) as stage:
                for name in sizes if number % 2 else reversed(sizes):
                    rounds[name].append(found := stage.measure(ROWS[name], sizes[name]))
                    say(f"round {number}: {name} {readable(found.rate)} jobs/s")
        if not options.delay_ms and not options.no_trips:
            with _stage(ground, proxy, options.processes) as stage:
                for name, jobs in sizes.items():
                    trips = stage.measure(ROWS[name], jobs if ROWS[name].bulk else -(-jobs // _COUNTED_PART)).trips
                    for found in rounds[name]:
                        found.trips = trips
        return _report(ground, rounds, sizes, options, say)


def _sizes(options: argparse.Namespace) -> dict[str, int]:
    """The jobs of each chosen row, and of the rows that these are compared with."""
    chosen = set(filter(None, options.rows.split(","))) or set(ROWS)
    if unknown := chosen - ROWS.keys():
        raise SystemExit(f"unknown rows: {', '.join(sorted(unknown))}; there are {', '.join(ROWS)}")
    chosen |= {ROWS[name].base for name in chosen}
    return {
        name: options.jobs * (_EMPTY_TIMES if name == "empty" else 1) if options.jobs else one.size
        for name, one in ROWS.items()
        if name in chosen
    }


@contextmanager
def _stage(ground: Ground, proxy: Distance | None, processes: int) -> Iterator["_Stage"]:
    with ExitStack() as stack:
        url = stack.enter_context(ground.database("options"))
        watch = stack.enter_context(psycopg.connect(url, autocommit=True))
        watch.execute(pgbench.TABLE)
        watch.execute(EFFECTS)
        yield _Stage(ground, proxy, processes, url, watch, stack)


@dataclass
class _Stage:
    """The database of one round. What is measured reaches it through *proxy*, if there is one."""

    ground: Ground
    proxy: Distance | None
    processes: int
    url: str
    watch: Conn
    stack: ExitStack
    pids: list[int] = field(default_factory=list)

    def measure(self, one: Row, jobs: int) -> Round:
        """Warm up, then measure *jobs* of the row."""
        way = self._add if one.bulk else self._loop if one.floor else self._run
        with way(one) as measure:
            for count in (-(-jobs // _WARM_PART), jobs):
                self.watch.execute("truncate effect")
                found = measure(count)
        self.watch.execute("vacuum")  # the next row does not pay for what this one has left
        return found

    @cached_property
    def _service(self) -> BenchService:
        service = self.stack.enter_context(BenchService(self._far(self.url), processes=self.processes))
        self.pids = [service.pid, *service.worker_pids()]
        return service

    @contextmanager
    def _run(self, one: Row) -> Iterator[Callable[[int], Round]]:
        service = self._service

        def measure(jobs: int) -> Round:
            until(self.watch, service, "select exists (select from supervisor.waiting)", 30)
            added = one.handler.at(**one.options).enqueue_many(conn, _payloads(one, jobs))
            with self._costs(jobs, lambda: sum(map(machine.cpu_s, self.pids))) as found:
                began = time.monotonic()
                conn.commit()
                until_empty(self.watch, service, added[-1].id, _DEADLINE_S)
                found.rate = jobs / (time.monotonic() - began)
                self._check(one, jobs, added[0].id)
            return found

        with psycopg.connect(self.url) as conn:
            yield measure

    @contextmanager
    def _loop(self, one: Row) -> Iterator[Callable[[int], Round]]:
        def measure(jobs: int) -> Round:
            first, last = row(
                self.watch,
                "with added as (insert into plain_job (kind, payload)"
                " select %s, %s from generate_series(1, %s) returning id) select min(id), max(id) from added",
                [one.handler.kind, one.handler.encode(n=0, account=0, note=NOTHING.note), jobs],
            )
            with self._costs(jobs, lambda: sum(map(machine.cpu_s, loop.pids))) as found:
                began = time.monotonic()
                loop.remove(first, last)
                found.rate = jobs / (time.monotonic() - began)
            self._check(one, jobs, first)
            return found

        assert one.floor is not None
        processes = self.processes if one.floor == floors.TRANSACTION else 1
        with floors.Floor(one.floor, self._far(self.url), processes) as loop:
            yield measure

    @contextmanager
    def _add(self, one: Row) -> Iterator[Callable[[int], Round]]:
        def measure(jobs: int) -> Round:
            payloads = _payloads(one, jobs)
            with self._costs(jobs, time.process_time, conn.info.backend_pid) as found:
                began = time.monotonic()
                added = one.handler.at(**one.options).enqueue_many(conn, payloads)
                conn.commit()
                found.rate = jobs / (time.monotonic() - began)
            with psycopg.connect(url, autocommit=True) as watch:
                self._check(one, jobs, added[0].id, watch)
                watch.execute("delete from supervisor.job")
            return found

        with self.ground.database("options_added") as url, psycopg.connect(self._far(url)) as conn:
            yield measure

    @contextmanager
    def _costs(self, jobs: int, service_s: Callable[[], float], backend: int | None = None) -> Iterator[Round]:
        """Count what the block costs. On the server: one *backend*, or all but the bench's own."""

        def server_s() -> float:
            if backend is not None:
                return machine.running_ns(backend) / 1e9
            return self.ground.server.cpu_s() - machine.running_ns(self.watch.info.backend_pid) / 1e9

        def read() -> tuple[float, float, int]:
            return service_s() * 1e6, server_s() * 1e6, self.proxy.trips() if self.proxy else 0

        found, before = Round(), read()
        yield found
        found.service_us, found.server_us, found.trips = (
            (now - then) / jobs for now, then in zip(read(), before, strict=True)
        )

    def _check(self, one: Row, jobs: int, first: int, conn: Conn | None = None) -> None:
        values = {**one.options, "jobs": jobs, "first": first, "keys": one.keys}
        deadline = time.monotonic() + _EFFECTS_S
        for check in one.checks:
            while not (conn or self.watch).execute(check.encode(), values).fetchall()[0][0]:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{jobs} jobs with {one.title} have not done what they should: {check}")
                time.sleep(0.1)

    def _far(self, url: str) -> str:
        return self.proxy.url(url) if self.proxy else url


def _payloads(one: Row, jobs: int) -> list[dict[str, Any]]:
    return [{"n": n, "account": n % one.keys, "note": NOTHING.note} for n in range(jobs)]


def _median(rounds: Sequence[Round], figure: str) -> float:
    return Summary.of([getattr(one, figure) for one in rounds]).median


def _report(
    ground: Ground, rounds: dict[str, list[Round]], sizes: dict[str, int], options: argparse.Namespace, say: Say
) -> Report:
    rates = {name: Summary.of([one.rate for one in found]) for name, found in rounds.items()}
    shares = {
        name: Summary.of([one.rate / other.rate for one, other in zip(found, rounds[base], strict=True)])
        for name, found in rounds.items()
        if (base := ROWS[name].base)
    }
    table = Table(
        "options",
        ("a job with", "jobs/s", "spread", "share", "service us", "server us", "round trips"),
        [
            (
                ROWS[name].title, readable(rates[name].median),
                f"{readable(rates[name].low)}-{readable(rates[name].high)}",
                f"{shares[name].median:.2f} x {str(ROWS[name].base).rpartition('-')[2]}" if name in shares else "-",
                readable(_median(found, "service_us")), readable(_median(found, "server_us")),
                f"{trips:.2g}" if (trips := _median(found, "trips")) else "-",
            )
            for name, found in rounds.items()
        ],
    )  # fmt: skip
    say(table.markdown())
    shown = [
        Shown.at_least(f"options-{name}", ROWS[name].title, least, str(ROWS[name].base), share)
        for name, share in shares.items()
        if (least := ROWS[name].least)
    ]
    line = "options: " + ", ".join(f"{name} {readable(rate.median)} jobs/s" for name, rate in rates.items())
    figures = {
        **ground.facts(),
        "settings": {"jobs": sizes, "processes": options.processes, "delay_ms": options.delay_ms},
        "jobs_per_s": {name: one.as_dict() for name, one in rates.items()},
        "shares": {name: one.as_dict() for name, one in shares.items()},
        "rounds": {name: [asdict(one) for one in found] for name, found in rounds.items()},
    }
    return Report(f"{line} ({options.processes} workers; {ground.where()})", figures, [table], None, shown)
