"""Compares this tree with a commit on jobs that a pooler or a key limits: `python -m bench.limited COMMIT`.

The clock runs from the commit of a backlog to the empty queue, so it includes the growth of automatic pools. Meanwhile
an application queries over the workers' URL, and its longest wait is noted. The cases with a pooler need `pgbouncer`.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.tools.ground import Ground, in_turns, opened
from bench.tools.pooler import pooler
from bench.tools.service import ROOT, BenchService
from bench.versus import checkout, ratio

_HANDLERS: Final = """
from supervisor import Job, handler

@handler("transaction")
async def transaction(job: Job) -> None:
    async with job.transaction() as conn:
        await conn.execute("select pg_sleep(0.2)")

@handler("nothing")
async def nothing() -> None: ...
"""
_LEFT: Final = "select exists (select from limited.job)"


class Workload(NamedTuple):
    """The jobs of a case, and the size of its pooler."""

    jobs: int
    pooler: int = 0
    keys: int = 0
    priorities: int = 1

    def job(self, number: int) -> dict[str, object]:
        """The element for `enqueue_many`."""
        if not self.keys:
            return {"kind": "transaction"}
        limit = {"concurrency_key": f"key {number % self.keys}", "concurrency_limit": 5}
        return {"kind": "nothing", "priority": number % self.priorities, **limit}


_CASES: Final = {
    "pooler-20": Workload(600, pooler=20),
    "pooler-200": Workload(3000, pooler=200),
    "one-key": Workload(2000, keys=1),
    "many-keys": Workload(10_000, keys=100),
    "many-keys-by-priority": Workload(10_000, keys=100, priorities=3),
}


def main() -> None:
    """Print the speed of this tree as a multiple of the commit's."""
    parser = argparse.ArgumentParser(prog="python -m bench.limited", description="Compare this tree with a commit.")
    parser.add_argument("commit")
    parser.add_argument("--only", choices=_CASES, action="append", help="run only this case")
    parser.add_argument("--rounds", type=int, default=10, metavar="N", help="rounds of each (default: %(default)s)")
    options = parser.parse_args()
    with checkout(options.commit) as old, opened(argparse.Namespace(dir=None), print) as ground:
        trees = {options.commit: old, "this tree": ROOT}
        for name in options.only or _CASES:
            found = in_turns(list(trees), options.rounds, partial(_round, ground, _CASES[name], trees))
            rates = {tree: [rate for rate, _ in rounds] for tree, rounds in found.items()}
            for tree, rounds in found.items():
                waited = f"the application waited up to {max(wait_s for _, wait_s in rounds):.2f} s"
                print(f"{name:22} {tree:10} {statistics.median(rates[tree]):8,.0f} jobs/s; {waited}")
            print(f"{name:22} {ratio(rates['this tree'], rates[options.commit])}", flush=True)


def _round(ground: Ground, case: Workload, trees: dict[str, Path], tree: str, _: int) -> tuple[float, float]:
    """Return the jobs per second, and the application's longest wait."""
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (place / "limited_jobs.py").write_text(_HANDLERS)
        direct = stack.enter_context(ground.database("limited"))
        env = {"PYTHONSAFEPATH": "1", "PYTHONPATH": f"{trees[tree]}:{place}", "SUPERVISOR_SCHEMA": "limited"}
        migrate = [sys.executable, "-m", "supervisor", "migrate", "--database-url", direct]
        subprocess.run(migrate, env=os.environ | env, capture_output=True, check=True)
        conn = stack.enter_context(psycopg.connect(direct, autocommit=True))
        url = stack.enter_context(pooler(conn.info, case.pooler)) if case.pooler else direct
        settings = {"handlers": "limited_jobs", "processes": 2, "concurrency": 20, "pool_size": "auto"}
        service = BenchService(url, env, listen_database_url=direct, **settings)
        stack.enter_context(service)
        application = stack.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))
        conn.execute("select from limited.enqueue_many(%s)", [json.dumps([*map(case.job, range(case.jobs))])])
        began, longest_s = time.monotonic(), 0.0
        while conn.execute(_LEFT).fetchone() == (True,):
            service.check()
            asked = time.monotonic()
            application.execute("select 1")
            longest_s = max(longest_s, time.monotonic() - asked)
            time.sleep(0.02)
        return case.jobs / (time.monotonic() - began), longest_s


if __name__ == "__main__":
    main()
