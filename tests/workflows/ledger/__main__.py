"""Run random sagas under random commands. Exits with 1 if an effect and a preview disagree."""

import argparse
import logging
import subprocess
import sys
import time
import warnings
from collections import Counter, defaultdict
from random import Random, SystemRandom

import structlog

from supervisor.errors import WorkflowWarning
from tests.support.database import Database
from tests.support.servers import Servers
from tests.upgrade import releases
from tests.workflows.ledger import keys, moved, nested, shop
from tests.workflows.ledger.books import Violation
from tests.workflows.ledger.incident import Incident

_TABLES = (
    "job",
    "dead_letter",
    "history",
    "step",
    "past_step",
    "job_after",
    "gated",
    "gate_note",
    "signal",
    "session",
    "message",
    "result",
    "key_hold",
)
_CLEAR = "; ".join(f"delete from supervisor.{table}" for table in _TABLES)
_VACUUM_EVERY = 50


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.workflows.ledger", description=__doc__)
    words.add_argument("--programs", type=int, default=2000)
    words.add_argument("--first", type=int, default=0, help="the number of the first program")
    words.add_argument("--seed", type=int, default=SystemRandom().randrange(10**6), help="default: random")
    words.add_argument("--release", help="run against this release, such as 0.6.0")
    words.add_argument("--moved", action="store_true", help="compare steps with child jobs, and give no commands")
    words.add_argument("--nested", action="store_true", help="the same, with interruptions and failing compensations")
    words.add_argument("--keys", action="store_true", help="only check keys, in families of equal jobs that restart")
    words.add_argument("--pg", default="18")
    asked = words.parse_args()
    if asked.release:
        command = [sys.executable, "-m", __package__, *sys.argv[1:], "--release="]
        return subprocess.run(command, cwd=releases.of(asked.release).root).returncode
    logging.disable()  # programs fail on purpose
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory(), processors=[lambda *_: ""])
    warnings.simplefilter("ignore", WorkflowWarning)
    comparison = keys if asked.keys else nested if asked.nested else moved if asked.moved else None
    (comparison or shop).declare()
    servers, began = Servers(), time.monotonic()
    totals, violations = Counter(seed=asked.seed, programs=asked.programs, violations=0), defaultdict(list)
    try:
        conn = Database.create(servers.get(asked.pg)).connect()
        conn.execute("create table booking (job bigint, step text)")
        # Planning would take much of the time, and each change of search_path in a function discards plans.
        conn.execute("set search_path = pg_catalog, pg_temp; set plan_cache_mode = force_generic_plan; set jit = off")
        for number in range(asked.first, asked.first + asked.programs):
            incident = (comparison.Comparison if comparison else Incident)(conn, Random(f"{asked.seed} {number}"))
            try:
                incident.play()
            except Violation as error:
                totals["violations"] += 1
                print(f"program {number}: {error}", file=sys.stderr, flush=True)
                report = [
                    f"---- --seed {asked.seed} --first {number} --programs 1",
                    *incident.books.history,
                    str(error),
                ]
                violations[str(error).partition(" of ")[0]].append("\n".join(report))
            totals.update(incident.books.totals)
            conn.execute(_CLEAR)
            if (number + 1) % _VACUUM_EVERY == 0:
                conn.execute("vacuum " + ", ".join(f"supervisor.{table}" for table in _TABLES))
    finally:
        servers.close()
    for reports in violations.values():
        print(*sorted(reports, key=len)[:2], sep="\n")
    for name, count in {**totals, **{sort: len(reports) for sort, reports in violations.items()}}.items():
        print(f"{name:<32}  {count}")
    print(f"took {time.monotonic() - began:.0f} s, of which Python used {time.process_time():.0f} s")
    return int(bool(violations))


if __name__ == "__main__":
    sys.exit(main())
