"""Measures one row at one size, in a process of its own, and prints the costs as JSON.

python -m bench.growing.measure ROW SIZE SEED URL SERVER_PID HOLDS_SNAPSHOT
"""

import json
import os
import re
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg

from bench.growing.rows import ROWS
from bench.growing.site import Site
from bench.tools import machine


def _with_descendants(pid: int) -> Iterator[int]:
    yield pid
    for child in machine.children(pid):
        yield from _with_descendants(child)


def _cpu_s(server_pid: int) -> float:
    return sum(machine.cpu_s(pid) for root in (os.getpid(), server_pid) for pid in _with_descendants(root))


def _memory_mb(field: str) -> float:
    """The sum of one field of /proc/PID/status over this process and the supervisor's."""
    total_kb = 0
    for pid in _with_descendants(os.getpid()):
        try:
            status = Path(f"/proc/{pid}/status").read_text()
        except OSError:  # it has ended meanwhile
            continue
        total_kb += sum(map(int, re.findall(rf"{field}:\s+(\d+)", status)))
    return total_kb / 1024


def _buffers(url: str) -> int:
    """The buffers that the database has used. Sessions report their counts when they end."""
    others = (
        "select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = current_database()"
        " and backend_type = 'client backend' and pid <> pg_backend_pid() and application_name <> 'snapshot'"
    )
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(others)
        [(buffers,)] = conn.execute(
            "select blks_hit + blks_read from pg_stat_database where datname = current_database()"
        )
    return int(buffers)


def _main(name: str, size: str, seed: str, url: str, server_pid: str, holds_snapshot: str) -> None:
    row, site = ROWS[name], Site(url, int(size), int(seed))
    os.environ.update(site.environment(row.interface))
    with psycopg.connect(url, application_name="snapshot") as snapshot:
        if int(holds_snapshot):
            snapshot.execute("set transaction isolation level repeatable read")
            snapshot.execute("select 1")
        row.prepare(site)
        buffers = _buffers(url)
        site.conn = psycopg.connect(url, autocommit=True)
        with ExitStack() as stack:
            if row.runs:
                service = stack.enter_context(site.service(row.interface))
                while row.interface == "dashboard" and not service.events("dashboard.serving"):
                    service.check()
                    time.sleep(0.05)
            memory_mb, cpu_s = _memory_mb("VmHWM"), _cpu_s(int(server_pid))
            row.act(site)
            if row.runs:
                site.wait()
            costs = {"cpu_s": _cpu_s(int(server_pid)) - cpu_s, "memory_mb": _memory_mb("VmHWM") - memory_mb}
        print(json.dumps(costs | {"buffers": _buffers(url) - buffers}))


if __name__ == "__main__":
    _main(*sys.argv[1:])
