"""What an idle service costs: processor time, queries, connections.

The service has run some jobs and has settled. Many other jobs wait in a step for a signal. Queries are counted in the
server's log. Processor time covers all processes of the service. The baseline is the same server without a service, for
the same duration.
"""

import argparse
import time
from typing import Final

import psycopg

from bench.tools import machine
from bench.tools.emptying import add
from bench.tools.ground import opened, server_options, until
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.waiting import let_wait

HELP: Final = "processor time, queries and connections of an idle service"


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--seconds", type=float, metavar="S", help="time to measure (default: 20, or 60 if --full)")
    parser.add_argument(
        "--settle", type=float, default=10, metavar="S", help="time to wait before measuring (default: %(default)s)"
    )
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    parser.add_argument(
        "--waiting", type=int, default=100_000, metavar="N", help="jobs that wait in a step (default: %(default)s)"
    )
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the server alone, then with an idle service."""
    seconds = options.seconds or (60 if options.full else 20)
    with opened(options, say) as ground, ground.database("idle") as url:
        before = ground.server.cpu_s()
        time.sleep(seconds)
        alone = (ground.server.cpu_s() - before) / seconds
        if options.waiting:
            let_wait(url, options.waiting)
        add(url, 2_000)
        with (
            psycopg.connect(url, autocommit=True) as watch,
            BenchService(url, processes=options.processes) as service,
        ):
            until(watch, service, "select not exists (select from supervisor.job where run_at <= now())", 60)
            time.sleep(options.settle)
            pids = {"parent": [service.pid], "others": descendants(service.pid)}
            ground.server.execute("alter system set log_min_duration_statement = 0")
            ground.server.execute("alter system set log_line_prefix = '%d|%b|'")
            ground.server.execute("select pg_reload_conf()")
            time.sleep(1)
            first = ground.server.log().count(b"\n")
            used = {who: sum(map(machine.cpu_s, which)) for who, which in pids.items()}
            before, began = ground.server.cpu_s(), time.monotonic()
            time.sleep(seconds)
            took = time.monotonic() - began
            cpu = {who: (sum(map(machine.cpu_s, which)) - used[who]) / took for who, which in pids.items()}
            server = (ground.server.cpu_s() - before) / took
            lines = ground.server.log().split(b"\n")[first:]
            names = watch.execute(
                "select application_name, count(*)::int from pg_stat_activity where datname = current_database()"
                " and backend_type = 'client backend' and pid <> pg_backend_pid() group by 1 order by 1"
            ).fetchall()
            connections = sum(count for _, count in names)
            service.check()
    # A prepared statement logs a bind, an execution and at most one parse. Count only the execution.
    ours = [line for line in lines if line.startswith(b"idle|client backend|")]
    queries = [line for line in ours if b" statement: " in line or b" execute " in line]
    rate = len(queries) / took
    node = cpu["parent"] + cpu["others"]
    table = Table(
        "idle",
        ("", "figure"),
        [
            ("queries/s", f"{rate:.2f}"),
            ("processor: whole service", f"{node * 100:.2f}% of a core"),
            ("processor: parent process", f"{cpu['parent'] * 100:.2f}%"),
            ("processor: PostgreSQL", f"{server * 100:.2f}% (alone {alone * 100:.2f}%)"),
            ("jobs that wait in a step", f"{options.waiting:,}"),
            ("connections", f"{connections} with {options.processes} workers"),
            *((f"connections: {name.removeprefix('pg-supervisor ')}", str(count)) for name, count in names),
        ],
    )
    say(table.markdown())
    line = (
        f"idle: {rate:.2f} queries/s, {node * 100:.2f}% of a core and {connections} connections with "
        f"{options.processes} workers ({ground.where()})"
    )
    most = options.processes + 2
    return Report(
        line,
        {
            **ground.facts(), "seconds": took, "queries_per_s": rate, "cpu_share": cpu, "server_share": server,
            "server_share_alone": alone, "connections": connections, "processes": options.processes,
            "waiting": options.waiting,
        },
        [table],
        None,
        [
            Shown("idle-queries", "idle service: queries", "<= 1 a second", f"{rate:.2f} a second", rate <= 1),
            Shown("idle-cpu", "idle service: processor", "< 1% of a core", f"{node * 100:.2f}%", node < 0.01),
            Shown("idle-connections", "idle service: connections", f"<= workers + 2 = {most}", str(connections),
                  connections <= most),
        ],
    )  # fmt: skip


def descendants(pid: int) -> list[int]:
    """All descendants of a process."""
    found = machine.children(pid)
    return found + [grandchild for child in found for grandchild in descendants(child)]
