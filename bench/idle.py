"""What an idle service costs: memory, connections, processor time and queries.

The service has run some jobs and has settled. Many other jobs wait in a step for a signal. Queries are counted in the
server's log. Memory and processor time cover all processes of the service.

The rounds follow each other on one service. Some of its tasks run only once a minute, so a figure is the mean of the
rounds, not their median.
"""

import argparse
import statistics
import time
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.tools import machine
from bench.tools.emptying import add
from bench.tools.ground import Conn, Ground, opened, processes_option, row, server_options, until
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.waiting import let_wait

HELP: Final = "memory, connections, processor time and queries of an idle service"
_CONNECTIONS: Final = (
    "select count(*) from pg_stat_activity where datname = current_database()"
    " and backend_type = 'client backend' and pid <> pg_backend_pid()"
)
_FILL_QUEUES: Final = (
    "insert into supervisor.job (kind, queue, payload) select 'bench.noop', 'tenant-' || n,"
    " jsonb_build_object('n', n, 'note', '') from generate_series(1, {}) n"
)


class Round(NamedTuple):
    """One round. Processor time is in percent of a core."""

    memory_mb: float
    connections: float
    queries_per_s: float
    service_cpu: float
    server_cpu: float


_ROWS: Final = {
    "memory_mb": ("memory, MB", ".0f"),
    "connections": ("connections", ".0f"),
    "queries_per_s": ("queries a second", ".1f"),
    "service_cpu": ("supervisor, % of a core", ".1f"),
    "server_cpu": ("PostgreSQL, % of a core", ".1f"),
}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--seconds", type=float, default=20, metavar="S", help="of each round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds (default: %(default)s)")
    parser.add_argument(
        "--settle", type=float, default=70, metavar="S", help="time for its pools to close first (default: %(default)s)"
    )
    processes_option(parser)
    parser.add_argument(
        "--waiting", type=int, default=10_000, metavar="N", help="jobs that wait in a step (default: %(default)s)"
    )
    parser.add_argument(
        "--queues", type=int, default=0, metavar="N", help="further queues that have had a job (default: %(default)s)"
    )
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Let a service run some jobs, and measure it afterwards."""
    with opened(options, say) as ground, ground.database("idle") as url:
        if options.waiting:
            let_wait(url, options.waiting)
        add(url, 2_000)
        ground.server.execute(_FILL_QUEUES.format(options.queues), "idle")
        with (
            psycopg.connect(url, autocommit=True) as watch,
            BenchService(url, processes=options.processes) as service,
        ):
            until(watch, service, "select not exists (select from supervisor.job where run_at <= now())", 180)
            ground.server.execute("alter system set log_min_duration_statement = 0")
            ground.server.execute("alter system set log_line_prefix = '%d|%b|'")
            ground.server.execute("select pg_reload_conf()")
            time.sleep(options.settle)
            rounds = [_round(ground, service, watch, options.seconds) for _ in range(options.rounds)]
            service.check()
    return _report(ground, rounds, options, say)


def _round(ground: Ground, service: BenchService, watch: Conn, seconds: float) -> Round:
    pids = [service.pid, *_descendants(service.pid)]
    first = ground.server.log().count(b"\n")
    ours, servers, began = sum(map(machine.cpu_s, pids)), ground.server.cpu_s(), time.monotonic()
    time.sleep(seconds)
    took = time.monotonic() - began
    ours, servers = sum(map(machine.cpu_s, pids)) - ours, ground.server.cpu_s() - servers
    lines = [line for line in ground.server.log().split(b"\n")[first:] if line.startswith(b"idle|client backend|")]
    # A prepared statement logs a bind, an execution and at most one parse. Count only the execution.
    queries = sum(b" statement: " in line or b" execute " in line for line in lines)
    memory_mb = sum(map(_pss_bytes, pids)) / 1e6
    return Round(memory_mb, row(watch, _CONNECTIONS)[0], queries / took, 100 * ours / took, 100 * servers / took)


def _descendants(pid: int) -> list[int]:
    found = machine.children(pid)
    return found + [grandchild for child in found for grandchild in _descendants(child)]


def _pss_bytes(pid: int) -> int:
    """The private memory of a process, plus its share of the pages that it has in common with others."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(1024 * int(line.split()[1]) for line in lines if line.startswith("Pss:"))


def _report(ground: Ground, rounds: list[Round], options: argparse.Namespace, say: Say) -> Report:
    columns = dict(zip(Round._fields, zip(*rounds, strict=True), strict=True))
    mean = Round(*map(statistics.mean, columns.values()))
    rows = [
        (title, format(getattr(mean, name), form), f"{min(columns[name]):{form}}-{max(columns[name]):{form}}")
        for name, (title, form) in _ROWS.items()
    ]
    table = Table("idle", ("", "mean", "spread"), rows)
    say(table.markdown())
    # tools/readme.py repeats the part before the parenthesis.
    line = (
        f"idle: a supervisor with {options.processes} workers uses {mean.memory_mb:.0f} MB of memory, "
        f"{mean.connections:.0f} connections and {mean.service_cpu:.1f}% of a core, and sends "
        f"{mean.queries_per_s:.1f} queries a second ({options.waiting:,} waiting workflows; {ground.where()})"
    )
    most = options.processes + 2
    shown = [
        Shown(
            "idle-queries", "idle service: queries", "<= 1 a second", f"{mean.queries_per_s:.2f} a second",
            mean.queries_per_s <= 1,
        ),
        Shown(
            "idle-cpu", "idle service: processor", "< 1% of a core", f"{mean.service_cpu:.2f}%", mean.service_cpu < 1
        ),
        Shown(
            "idle-connections", "idle service: connections", f"<= workers + 2 = {most}", f"{mean.connections:g}",
            mean.connections <= most,
        ),
    ]  # fmt: skip
    settings = {name: getattr(options, name) for name in ("processes", "waiting", "queues", "seconds")}
    figures = {**ground.facts(), "settings": settings, "rounds": [one._asdict() for one in rounds]}
    return Report(line, figures, [table], shown=shown)
