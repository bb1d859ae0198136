"""What a job costs with 1, 2 and 3 shards on Citus, and whether it crosses a shard: `python -m bench.shards`.

A job is enqueued in one transaction with a row of its tenant. Its handler writes another row in `job.transaction()`.
Each shard is a node with a queue and a service of its own. Two more cases show what a crossing looks like: tenants of
another node, and a queue on the coordinator.

The services of all cases run throughout, and the cases take turns. So do the shards of a case, because processes that
compete for a core use more processor time for the same work. With `--together` they work at once.

TEST_CITUS_URLS names four servers on Linux, the coordinator first. They must preload pg_stat_statements, which counts
the statements. The exit code is 1 if a job has crossed a shard where it should not, or if its statements have grown.
"""

import argparse
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import Final, NamedTuple

import psycopg

from bench.tools.citus import LOCAL, Member, cluster, named_servers
from bench.tools.ground import Conn, in_turns, row, until
from bench.tools.report import Table
from bench.tools.service import BenchService
from bench.tools.tenant_jobs import ship
from supervisor.db.schema.migrate import migrate
from supervisor.queues import pause_queue, resume_queue

_CASES: Final = ("1 shard", "2 shards", "3 shards", "wrong node", "coordinator")
_WARM_JOBS: Final = 60  # before each measurement: an idle worker closes the connections of its pool
_GROWTH: Final = 1.1  # claims and polls depend on timing
_STATEMENTS: Final = r"""
select coalesce(sum(calls), 0)::bigint,
       coalesce(sum(calls) filter (where query ~ 'orders_\d+|assign_distributed_transaction_id'), 0)::bigint
  from pg_stat_statements s join pg_database d on (d.oid, d.datdba) = (s.dbid, s.userid)
 where d.datname = current_database() and s.toplevel
"""
"""The statements of the database's owner, and those of them that another server has sent."""
_PROCESSOR: Final = """
select pid, split_part(pg_read_file('/proc/' || pid || '/schedstat', 0, 100, true), ' ', 1)::bigint
  from pg_stat_activity where usename = current_database()
"""


class Queue(NamedTuple):
    """A server with a queue: the connections of its producer and of the bench, and its service."""

    producer: Conn
    watch: Conn
    service: BenchService


class Shard(NamedTuple):
    """A queue, and the tenant whose jobs it gets."""

    queue: Queue
    tenant: int


class Cost(NamedTuple):
    """Statements, and microseconds of processor time."""

    statements: float
    crossing: float
    server_us: float
    service_us: float


class Totals(NamedTuple):
    """The counters of the cluster at one moment. *sessions_ns* has processor time by server and pid."""

    statements: int
    crossing: int
    sessions_ns: dict[tuple[int, int], int]
    service_s: float


def main() -> int:
    """Measure each case and print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.shards", description="the cost of a job on Citus")
    parser.add_argument("--jobs", type=int, default=300, metavar="N", help="for each shard and round (default: 300)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds (default: %(default)s)")
    parser.add_argument("--together", action="store_true", help="let the shards work at once; needs 3 cores for each")
    options = parser.parse_args()
    with cluster(named_servers(4)[:4]) as members, ExitStack() as stack:
        queues = [_opened(stack, member) for member in members]
        own = [Shard(queue, next(node.tenants())) for queue, node in zip(queues[1:], members[1:], strict=True)]
        astray, central = Shard(own[0].queue, own[1].tenant), Shard(queues[0], own[0].tenant)

        def measure(name: str, number: int) -> Cost:
            turned = [own[(number + at) % len(own)] for at in range(len(own))]  # each round begins with another node
            cases = (turned[:1], turned[:2], turned, [astray], [central])
            return _measure(queues, cases[_CASES.index(name)], options.jobs, options.together)

        rounds = in_turns(_CASES, options.rounds, measure)
    costs = {name: Cost(*map(median, zip(*found, strict=True))) for name, found in rounds.items()}
    rows = [
        (name, f"{one.statements:.1f}", f"{one.crossing:.1f}", f"{one.server_us:.0f}", f"{one.service_us:.0f}")
        for name, one in costs.items()
    ]
    print(Table("", ("per job", "statements", "across servers", "server CPU us", "service CPU us"), rows).markdown())
    print(f"\nmedians of {options.rounds} rounds, {options.jobs} jobs for each shard, {os.cpu_count()} cores in all")
    local = _CASES[:3]
    crossed = any(one.crossing for name in local for one in rounds[name])
    return int(crossed or any(costs[name].statements > _GROWTH * costs[local[0]].statements for name in local))


def _opened(stack: ExitStack, member: Member) -> Queue:
    member.run(LOCAL, "create extension pg_stat_statements", admin=True)
    migrate(member.url)
    return Queue(
        stack.enter_context(psycopg.connect(member.url)),
        stack.enter_context(psycopg.connect(member.admin, autocommit=True)),
        stack.enter_context(BenchService(member.url, processes=1, handlers="bench.tools.tenant_jobs")),
    )


def _measure(queues: Sequence[Queue], shards: Sequence[Shard], jobs: int, together: bool) -> Cost:
    """The cost of one job, on all servers and in all services together."""
    for shard in shards:
        _run(shard, _WARM_JOBS)
    before = _totals(queues)
    with ThreadPoolExecutor(len(shards) if together else 1) as pool:
        list(pool.map(lambda shard: _run(shard, jobs), shards))
    after = _totals(queues)
    server_ns = sum(max(0, ns - before.sessions_ns.get(session, 0)) for session, ns in after.sessions_ns.items())
    spent = (
        after.statements - before.statements,
        after.crossing - before.crossing,
        server_ns / 1e3,
        (after.service_s - before.service_s) * 1e6,
    )
    return Cost(*(part / (jobs * len(shards)) for part in spent))


def _totals(queues: Sequence[Queue]) -> Totals:
    statements, crossing = map(sum, zip(*(row(one.watch, _STATEMENTS) for one in queues), strict=True))
    sessions = {(at, pid): ns or 0 for at, one in enumerate(queues) for pid, ns in one.watch.execute(_PROCESSOR)}
    return Totals(statements, crossing, sessions, sum(sum(one.service.cpu_s().values()) for one in queues))


def _run(shard: Shard, jobs: int) -> None:
    """Enqueue into a paused queue and then let it run, so that the size of claims does not depend on the producer."""
    (conn, watch, service), tenant = shard
    pause_queue(watch, "default")
    for _ in range(jobs):
        conn.execute("insert into orders values (%s, 'placed')", [tenant])
        ship.enqueue(conn, tenant=tenant)
        conn.commit()
    resume_queue(watch, "default")
    until(watch, service, "select not exists (select from supervisor.job)", 120)
    if row(watch, "select exists (select from supervisor.dead_letter)")[0]:
        raise RuntimeError(f"jobs are dead: {service.tail()}")


if __name__ == "__main__":
    raise SystemExit(main())
