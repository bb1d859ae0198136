"""What waiting jobs and idle handlers cost the database: `python -m bench.waiting_jobs COMMIT`.

    buffers   read in a minute, while many jobs wait and one small job arrives every three seconds
    WAL       written for each renewal of an idle supervisor, with few kinds and with many

Two fifths of the queues hold scheduled jobs, two fifths are paused, and the jobs of the rest are blocked by ordering
keys. Jobs arrive in all queues in turn, so each page of the table mixes them. The supervisors serve /metrics.

This tree and the commit have copies of one database. Buffers are counted by database, so both run at the same time.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Final

import psycopg

from bench.tools.ground import Conn, row, until
from bench.tools.server import BenchServer
from bench.tools.service import ROOT, BenchService
from bench.versus import checkout

_HERE: Final = "this tree"
_JOB_EVERY_S: Final = 3.0
_BATCH: Final = 10_000
_FEW_KINDS: Final = 5
_MANY_KINDS: Final = 500
_ENQUEUE: Final = """
select count(*) from supervisor.enqueue_many((
    select jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
               'kind', 'bench.noop', 'payload', jsonb_build_object('n', n, 'note', ''), 'queue', 'q' || queue,
               'delay', case when mod(queue, 5) < 2 or mod(queue, 5) = 4 and n = queue
                             then 86400 * (30 + 30 * random()) end,
               'ordering_key', case when mod(queue, 5) = 4 then 'q' || queue end)) order by n)
      from generate_series(%(first)s::integer, %(last)s::integer) n, mod(n, %(queues)s) queue))
"""
_HANDLERS: Final = """
from supervisor import handler

for number in range({kinds}):
    async def task(customer_id: int) -> None: ...
    handler(f"shop.task{{number}}", queue="shop")(task)
"""


def main() -> None:
    """Print the figures of both trees."""
    parser = argparse.ArgumentParser(prog="python -m bench.waiting_jobs", description="Count reads and WAL.")
    parser.add_argument("commit", metavar="COMMIT", help="the base of the ratio; 66a36e45 is release 0.8.0")
    parser.add_argument("--only", choices=["buffers", "wal"], help="measure only this")
    for name, default, meaning in (
        ("jobs", 1_000_000, "waiting jobs"),
        ("queues", 200, "their queues"),
        ("settle", 45, "seconds to wait before counting buffers"),
        ("seconds", 312, "seconds for which buffers are counted; the rarest counts recur after about 305"),
        ("renewals", 9, "renewals whose WAL is measured"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with checkout(options.commit) as base, BenchServer() as server:
        trees = {options.commit: base, _HERE: ROOT}
        if options.only != "buffers":
            for name, tree in trees.items():
                few, many = (_wal(server, tree, kinds, options.renewals) for kinds in (_FEW_KINDS, _MANY_KINDS))
                sizes = f"{few:,.0f} with {_FEW_KINDS} kinds, {many:,.0f} with {_MANY_KINDS}"
                print(f"bytes of WAL per renewal, {name}: {sizes} ({many / few:.2f} x)", flush=True)
        if options.only != "wal":
            buffers = _buffers(server, trees, options)
            for name, count in buffers.items():
                print(f"buffers a minute, {name}: {count:,.0f} ({count / buffers[options.commit]:.2f} x)")


def _migrate(url: str, tree: Path) -> None:
    env = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG"))}
    command = [sys.executable, "-m", "supervisor", "migrate"]
    subprocess.run(command, cwd=tree, env=env | {"SUPERVISOR_DATABASE_URL": url}, check=True, stdout=subprocess.DEVNULL)


def _add_waiting_jobs(conn: Conn, jobs: int, queues: int) -> None:
    """The first job of each ordering key is scheduled, so it blocks the others."""
    for queue in range(queues):
        if queue % 5 in (2, 3):
            conn.execute("select supervisor.pause_queue(%s)", [f"q{queue}"])
    for first in range(0, jobs, _BATCH):
        conn.execute(_ENQUEUE, {"first": first, "last": min(jobs, first + _BATCH) - 1, "queues": queues})


def _buffers(server: BenchServer, trees: Mapping[str, Path], options: argparse.Namespace) -> dict[str, float]:
    """Return how many buffers the supervisor of each tree and its workers read in a minute."""
    url = server.create("waiting", schema=False)
    _migrate(url, trees[options.commit])
    with psycopg.connect(url, autocommit=True) as conn:
        _add_waiting_jobs(conn, options.jobs, options.queues)
        with BenchService(url, None, trees[options.commit], processes=1) as service:
            until(conn, service, "select not exists (select from supervisor.gate_note where at <= now())", 600, 0.5)
        conn.execute("vacuum analyze")
    server.execute("create database migrated_copy template waiting strategy file_copy")
    urls = {options.commit: url, _HERE: server.conninfo("migrated_copy")}
    _migrate(urls[_HERE], ROOT)
    with ExitStack() as stack:
        conns = {name: stack.enter_context(psycopg.connect(url, autocommit=True)) for name, url in urls.items()}
        for name, tree in trees.items():
            stack.enter_context(BenchService(urls[name], None, tree, processes=2, health_port="auto"))
        before = _buffers_after(conns, options.settle)
        started_at = time.monotonic()
        after = _buffers_after(conns, options.seconds)
        minutes = (time.monotonic() - started_at) / 60
        for conn in conns.values():  # all small jobs have run, and no waiting job has
            until(conn, None, f"select count(*) = {options.jobs:d} from supervisor.job", 60, 1)
    return {name: (after[name] - before[name]) / minutes for name in trees}


def _buffers_after(conns: Mapping[str, Conn], seconds: float) -> dict[str, int]:
    """Enqueue small jobs for *seconds*. Return the total of buffers that each database has read."""
    for _ in range(round(seconds / _JOB_EVERY_S)):
        for conn in conns.values():
            conn.execute("""select supervisor.enqueue('bench.noop', '{"n": 0, "note": ""}')""")
        time.sleep(_JOB_EVERY_S)
    total = "select blks_hit + blks_read from pg_stat_database where datname = current_database()"
    return {name: row(conn, total)[0] for name, conn in conns.items()}


def _wal(server: BenchServer, tree: Path, kinds: int, renewals: int) -> float:
    """Return the bytes of WAL from one renewal to the next. The median leaves out vacuums and checkpoints."""
    url = server.create("kinds", schema=False)
    _migrate(url, tree)
    positions = []
    with tempfile.TemporaryDirectory() as folder, psycopg.connect(url, autocommit=True) as conn:
        Path(folder, "shop.py").write_text(_HANDLERS.format(kinds=kinds))
        with BenchService(url, {"PYTHONPATH": folder}, tree, handlers="shop", processes=1, renew_every_s=1) as service:
            expiry = "select coalesce(max(expires_at), 'epoch') from supervisor.handler_version"
            for _ in range(renewals + 1):
                until(conn, service, f"select ({expiry}) > '{row(conn, expiry)[0]}'", 60)
                positions.append(row(conn, "select (pg_current_wal_insert_lsn() - '0/0')::bigint")[0])
    server.drop("kinds")
    return float(statistics.median(after - before for before, after in pairwise(positions)))


if __name__ == "__main__":
    main()
