"""The cost of finishing one job and claiming the next, as a worker does when its jobs end one at a time.

    floor     one prepared statement on a plain table, which deletes a row and leases the next
    work()    the queue's statement, sent by the same loop
    worker    a supervisor with one slot and no prefetch, running empty async jobs

Each job costs one round trip and one commit in all three.
"""

import argparse
import statistics
import time
from typing import Final, NamedTuple

import psycopg
import uvloop

from bench.tools import machine
from bench.tools.ground import Ground, in_turns, opened, row, server_options, until_empty
from bench.tools.report import Report, Say, Table
from bench.tools.service import BenchService
from supervisor.db.connections.service_connection import PreparedStatement, ServiceConnection
from supervisor.db.queries import sessions as sessions_sql
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Ack, Lane, Mark

HELP: Final = "finishing one job and claiming the next, against a plain prepared statement"
_JOBS: Final = """insert into supervisor.job (kind, payload)
select 'bench.noop', jsonb_build_object('n', n, 'note', '') from generate_series(1, %s) n"""
_FLOOR: Final = PreparedStatement(
    "floor",
    b"""with done as (delete from plain where id = $1)
        update plain set lease = 1
         where id = (select id from plain where id > $1 and lease is null order by id limit 1 for update skip locked)
        returning id, kind, payload::text""",
    ("done",),
)


class Cost(NamedTuple):
    """Seconds for all jobs: on the clock, and of processor time in the server and in its client."""

    elapsed_s: float
    server_s: float
    client_s: float


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=3000, metavar="N", help="jobs per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the three in turns."""
    with opened(options, say) as ground:
        names = ["floor", "work()", "worker"]
        found = in_turns(names, options.rounds, lambda name, _: _measure(ground, name, options.jobs))
    micros = {
        name: [1e6 * statistics.median(part) / options.jobs for part in zip(*rounds, strict=True)]
        for name, rounds in found.items()
    }
    rows = [(name, *(f"{one:,.0f}" for one in parts)) for name, parts in micros.items()]
    table = Table("single", ("µs per job", "elapsed", "server", "client"), rows)
    say(table.markdown())
    line = f"single: a worker needs {micros['worker'][0] / micros['floor'][0]:.1f} x the time of the floor"
    return Report(f"{line} ({ground.where()})", {**ground.facts(), "microseconds": micros}, [table])


def _measure(ground: Ground, name: str, jobs: int) -> Cost:
    with ground.database("single") as url, psycopg.connect(url, autocommit=True) as conn:
        if name != "worker":
            conn.execute(_JOBS, [jobs])
            conn.execute(
                "create table plain with (fillfactor = 70) as select id, kind, payload, lease from supervisor.job"
            )
            conn.execute("alter table plain add primary key (id); analyze plain")
            return uvloop.run(_loop(url, jobs, is_floor=name == "floor"))
        with BenchService(url, processes=1, concurrency=1, prefetch=0) as service:
            [backend] = row(conn, "select pid from pg_stat_activity where application_name = 'pg-supervisor worker'")
            conn.execute(_JOBS, [jobs])
            before = _reading(backend, service.cpu_s()["workers"])
            until_empty(conn, service, jobs, 300)
            cost = _since(before, _reading(backend, service.cpu_s()["workers"]))
        if (done := row(conn, "select count(*) from supervisor.history")[0]) != jobs:
            raise RuntimeError(f"{done} jobs have succeeded instead of {jobs}")
        return cost


async def _loop(url: str, jobs: int, *, is_floor: bool) -> Cost:
    async with await ServiceConnection.connect(url, autocommit=True) as conn:
        await sessions_sql.open_session(conn, "supervisor", session=1, parent=1, name="bench", lease_s=3600.0)
        done, mark, lanes, acks = 0, Mark(), [Lane("default", 0)], list[Ack]()
        before = _reading(conn.info.backend_pid, time.process_time())
        for _ in range(jobs):
            if is_floor:
                [(done, _, _)] = await conn.fetch(_FLOOR, {"done": done})
            else:
                answer = await worker_sql.work(
                    conn, "supervisor", session=1, acks=acks, keep=1, lanes=lanes, marks=[mark], limit=1
                )
                acks, mark = [Ack(job.id, job.token, 0.0, job.tid) for job in answer.jobs], answer.marks[0]
        return _since(before, _reading(conn.info.backend_pid, time.process_time()))


def _reading(backend: int, client_s: float) -> Cost:
    return Cost(time.monotonic(), machine.running_ns(backend) / 1e9, client_s)


def _since(before: Cost, after: Cost) -> Cost:
    return Cost(*(end - start for start, end in zip(before, after, strict=True)))
