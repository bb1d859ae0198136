"""What a year in production costs: the same operations on a young and on an aged database, in turns.

Each database has a service and a dashboard. The young one has a day of history and a few jobs in each state.
"""

import argparse
import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final
from uuid import uuid4

import psycopg

from bench.tools import jobs
from bench.tools.ageing import KEEP, YEAR, Size, age
from bench.tools.emptying import compared
from bench.tools.ground import Conn, Ground, in_turns, opened, row, server_options, until
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.tools.stats import Summary
from supervisor import NewJob, cancel_jobs, enqueue, enqueue_many, get_job, send, signal

HELP: Final = "operations on a database with a year of jobs, against a young one"
_YOUNG: Final = Size(days=1, done=2_000, dead=200, waiting=200, keys=20, queues=5, schedules=5)
_DEADLINE_S: Final = 600.0
_WORK, _LOOK, _LOCKS, _GATHER = 1.5, 3.0, 30, 12.0
_COMMAND: Final = (sys.executable, "-m", "supervisor")

#: What an application calls in its transaction. Each gets the id of a queued job.
_CALLS: Final[dict[str, Callable[[Conn, int], object]]] = {
    "enqueue": lambda conn, _: enqueue(conn, "later", in_=86_400),
    "signal": lambda conn, _: signal(conn, uuid4().hex),
    "send": lambda conn, job: send(conn, job, "topic"),
    "cancel": cancel_jobs,
    "get_job": get_job,
}
_PAGES: Final = {
    "overview": "/",
    "jobs": "/jobs",
    "jobs by status": "/jobs?status=dead",
    "jobs by kind": "/jobs?kind=aged.3",
    "jobs by queue": "/jobs?queue=aged-0",
    "jobs by tag": "/jobs?tag=aged:1",
    "jobs by key": "/jobs?key=aged:1",
    "jobs by wait": "/jobs?waits_for=signal",
    "jobs by need": "/jobs?need=mail",
    "dead jobs of the last hour": "/jobs?status=dead&range=1h",
}
#: No index serves these. Such a page searches until its time is up, and offers to go on.
_SEARCHES: Final = {
    "jobs by age": "/jobs?older_than=12h",
    "jobs by error": "/jobs?error_text=aged",
    "jobs by payload": "/jobs?q=aged",
}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--scale", type=float, metavar="SHARE", help="of a year's 22 million jobs (default: 0.01, or 1 if --full)"
    )
    parser.add_argument("--days", type=int, default=YEAR.days, metavar="N", help="partitions (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=1_000, metavar="N", help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="rounds (default: %(default)s)")
    server_options(parser)


@dataclass(frozen=True, slots=True)
class Site:
    """A database with its service and its dashboard. The methods that measure return seconds."""

    size: Size
    url: str
    conn: Conn
    service: BenchService
    dashboard: str

    def call(self, name: str, count: int) -> float:
        """The median of *count* calls, each in a transaction."""
        return Summary.of([_timed(partial(_CALLS[name], self.conn, job)) for job in self._queued(count)]).median

    def locks(self, name: str) -> list[int]:
        """How many locks a transaction holds after each of the first calls of a connection."""
        held = []
        with psycopg.connect(self.url) as conn:
            for job in self._queued(20):
                _CALLS[name](conn, job)
                held.append(int(row(conn, "select count(*) - 1 from pg_locks where pid = pg_backend_pid()")[0]))
                conn.commit()
        return held

    def drain(self, job: NewJob, count: int) -> float:
        """From the commit of *count* such jobs until all are done."""
        first = enqueue_many(self.conn, [job] * count)[0].id
        none_left = f"select not exists (select from supervisor.job where id >= {first} order by id desc offset 0)"
        took = _timed(partial(until, self.conn, self.service, none_left, _DEADLINE_S, 0.01))
        if error := row(self.conn, "select min(last_error) from supervisor.dead_letter where id >= %s", [first])[0]:
            raise RuntimeError(f"a job of {job.kind} has failed: {error}")
        return took

    def command(self, *words: str) -> float:
        """A command, with the start of its process."""
        return _timed(partial(subprocess.check_output, [*_COMMAND, *words], cwd=ROOT, env=_environment(self.url)))

    def page(self, path: str) -> float:
        """A page of the dashboard."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        began = time.perf_counter()
        with direct.open(self.dashboard + path, timeout=_DEADLINE_S) as answer:
            answer.read()
        return time.perf_counter() - began

    def _queued(self, count: int) -> list[int]:
        return [one.id for one in enqueue_many(self.conn, [NewJob("later", {}, in_=86_400)] * count)]


def run(options: argparse.Namespace, say: Say) -> Report:
    """Make both databases, and measure each operation on them in turns."""
    size, count = YEAR.scaled(options.scale or (1 if options.full else 0.01), options.days), options.jobs
    work: dict[str, Callable[[Site], float]] = {
        **{name: partial(Site.call, name=name, count=max(10, count // 20)) for name in _CALLS},
        "drain": lambda site: site.drain(jobs.noop.new_job(0, ""), 5 * count),
        "step": lambda site: site.drain(jobs.one_step.new_job(0, 0, ""), count),
        "gather": lambda site: site.drain(jobs.gather.new_job(count), 1),
        "jobs show": lambda site: site.command("jobs", "show", str(site.size.done // 2)),
    }
    looks: dict[str, Callable[[Site], float]] = {
        "status": lambda site: site.command("status"),
        **{name: partial(Site.page, path=path) for name, path in _PAGES.items()},
    }
    searches = {name: partial(Site.page, path=path) for name, path in _SEARCHES.items()}
    with opened(options, say) as ground, ExitStack() as stack:
        sizes = {"aged": size, "young": _YOUNG}
        sites = {name: stack.enter_context(_site(ground, name, one, say)) for name, one in sizes.items()}
        ratios, table = dict[str, float](), list[tuple[str, ...]]()
        for name, measure in (work | looks | searches).items():
            times = _in_turns({side: partial(measure, site) for side, site in sites.items()}, options.rounds)
            ratios[name] = compared("aged", "young", times).median
            young, aged = (f"{Summary.of(times[side]).median * 1000:.2f}" for side in ("young", "aged"))
            table.append((name, young, aged, f"{ratios[name]:.2f} x"))
            say(f"{name}: {young} ms young, {aged} ms aged, {ratios[name]:.2f} x")
        held = {name: sites["aged"].locks(name) for name in _CALLS}
        locks = {name: max(counts) for name, counts in held.items()}
        locked = [(name, str(min(counts)), str(max(counts))) for name, counts in held.items()]
        members = {"few": count, "many": 10 * count}
        gathers = {name: partial(sites["aged"].drain, jobs.gather.new_job(n), 1) for name, n in members.items()}
        growth = compared("many", "few", _in_turns(gathers, options.rounds)).median
        shown = [
            _worst("aged-work", "an operation, times its young time", {name: ratios[name] for name in work}, _WORK),
            _worst("aged-look", "a look, times its young time", {name: ratios[name] for name in looks}, _LOOK),
            _worst("aged-search", "a search, times its young time", {name: ratios[name] for name in searches}, _LOOK),
            _worst("aged-locks", "locks in an application's transaction", {**locks}, _LOCKS),
            _worst("aged-gather", f"a gather, times that of {count:,} jobs", {f"{10 * count:,} jobs": growth}, _GATHER),
        ]
        return Report(
            f"aged: with {size.last_id:,} jobs from {size.days} days, job operations take at most "
            f"{max(ratios[name] for name in work):.2f} x as long as on a young database. This excludes `status` and "
            f"the dashboard's pages, which take up to {max(ratios[name] for name in looks | searches):.2f} x as long "
            f"({ground.where()})",
            {**ground.facts(), "jobs": size.last_id, "ratios": ratios, "locks": locks, "gather_growth": growth},
            [
                Table("aged", ("operation", "young, ms", "aged, ms", "ratio"), table),
                Table("locks", ("call", "locks", "locks while it is planned"), locked),
            ],
            Chart("aged", "x", "bars", {name: [ratio] for name, ratio in ratios.items()}),
            shown,
        )


@contextmanager
def _site(ground: Ground, name: str, size: Size, say: Say) -> Iterator[Site]:
    with ground.database(name) as url, psycopg.connect(url, autocommit=True) as conn:
        say(f"{name}: {size.last_id:,} jobs made in {_timed(partial(age, conn, size)):.0f} s")
        conn.execute("vacuum (freeze, analyze)")
        conn.execute("checkpoint")
        with (
            BenchService(url, processes=2, health_port="auto", **KEEP) as service,
            subprocess.Popen(
                [*_COMMAND, "dashboard"], cwd=ROOT, env=_environment(url), stdout=subprocess.PIPE, text=True
            ) as dashboard,
        ):
            try:
                assert dashboard.stdout is not None
                yield Site(size, url, conn, service, dashboard.stdout.readline().strip().rstrip("/"))
            finally:
                dashboard.terminate()


def _environment(url: str) -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG"))}
    return kept | {"SUPERVISOR_DATABASE_URL": url, "SUPERVISOR_DASHBOARD_PORT": "auto", "SUPERVISOR_LOG_LEVEL": "error"}


def _timed(call: Callable[[], object]) -> float:
    began = time.perf_counter()
    call()
    return time.perf_counter() - began


def _in_turns(measures: Mapping[str, Callable[[], float]], rounds: int) -> dict[str, list[float]]:
    """Measure in turns, after a round that warms up."""
    found = in_turns(list(measures), rounds + 1, lambda name, _: measures[name]())
    return {name: times[1:] for name, times in found.items()}


def _worst(key: str, figure: str, values: dict[str, float], most: float) -> Shown:
    name = max(values, key=values.__getitem__)
    return Shown(key, figure, f"<= {most:g}", f"{values[name]:.3g} ({name})", values[name] <= most)
