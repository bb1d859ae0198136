"""How long `supervisor check` takes for many jobs that wait behind two steps.

A service runs the jobs up to their waits and stops. The baseline is the time that it has needed for that.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from typing import Final

import psycopg

from bench.tools.ground import opened, server_options, until
from bench.tools.jobs import approved
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService

HELP: Final = "how long the check of a release takes for many jobs that wait"
_MOST_S: Final = 60.0


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=100_000, metavar="N", help="jobs that wait (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="checks (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Let the jobs wait, and check them."""
    with opened(options, say) as ground, ground.database("release") as url:
        with psycopg.connect(url, autocommit=True) as conn, BenchService(url, processes=2) as service:
            began = time.monotonic()
            approved.enqueue_many(conn, [{"n": n} for n in range(options.jobs)])
            until(conn, service, "select not exists (select from supervisor.job where run_at <= now())", 1800)
            ran_s = time.monotonic() - began
        took = sorted(_checked(url, options.jobs) for _ in range(options.rounds))
    median = took[len(took) // 2]
    rows = [
        ("supervisor check", f"{median:.1f} ({took[0]:.1f}-{took[-1]:.1f})"),
        ("a service runs them up to their waits", f"{ran_s:.1f}"),
    ]
    table = Table(f"{options.jobs:,} jobs", ("", "seconds"), rows)
    say(table.markdown())
    return Report(
        f"check: {median:.1f} s for {options.jobs:,} jobs that wait behind two steps ({ground.where()})",
        {**ground.facts(), "jobs": options.jobs, "check_s": took, "service_s": ran_s},
        [table],
        shown=[Shown("check", "the check of a release", f"< {_MOST_S:g} s", f"{median:.1f} s", median < _MOST_S)],
    )


def _checked(url: str, jobs: int) -> float:
    """The seconds of one check, which has to replay all *jobs* and find nothing."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PG"))}
    command = [sys.executable, "-m", "supervisor", "check", "--json", "--handlers", "bench.tools.jobs"]
    began = time.monotonic()
    env["SUPERVISOR_DATABASE_URL"] = url
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, check=False)
    if done.returncode or json.loads(done.stdout)["replayed"] != jobs:
        raise RuntimeError(f"the check has not passed all jobs: {done.stdout[:1000]!r} {done.stderr[-1000:]!r}")
    return time.monotonic() - began
