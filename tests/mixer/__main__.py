"""Run the mixer for a while and print the verdict: `python -m tests.mixer --seconds 60 --seed 7`."""

import argparse
import random
import sys
from pathlib import Path

from tests.mixer.run import run
from tests.support import proc
from tests.support.database import Database
from tests.support.servers import Servers


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.mixer", description=__doc__)
    words.add_argument("--seconds", type=float, default=60.0)
    words.add_argument("--seed", type=int, default=None, help="default: a random one, which is printed")
    words.add_argument("--per-s", type=float, default=6.0, help="enqueues per second; some add several jobs")
    words.add_argument("--pg", default="18")
    words.add_argument("--logs", type=Path, help="where the services' logs go if the verdict is not clean")
    words.add_argument("--after-chaos", action="store_true", help="ignore the options that only the chaos run has")
    asked, others = words.parse_known_args()
    if others and not asked.after_chaos:
        words.error(f"unrecognized arguments: {' '.join(others)}")
    seed = asked.seed if asked.seed is not None else random.SystemRandom().randrange(10**6)
    print(f"mixer: seed {seed}, {asked.seconds:g} s", file=sys.stderr, flush=True)
    proc.adopt_orphans()
    servers = Servers()
    try:
        report = run(Database.create(servers.get(asked.pg)), seed=seed, seconds=asked.seconds, per_s=asked.per_s)
    finally:
        servers.close()
    print(report.text())
    if report.faults and asked.logs:
        asked.logs.write_text(report.log)
    return 1 if report.faults else 0


if __name__ == "__main__":
    sys.exit(main())
