"""Restore random backups. Exits with 1 if an effect is repeated or lost."""

import argparse
import logging
import os
import sys
import time
from collections import Counter
from itertools import count
from random import Random, SystemRandom

import psycopg
import structlog

from supervisor.service.worker.starting.handler_import import import_handlers
from tests.restores.backups import Backups
from tests.restores.books import Restore
from tests.restores.procedures import PROCEDURES
from tests.restores.world import World
from tests.support import logins
from tests.support.database import Database
from tests.support.servers import Servers

_BACKUPS_PER_RUN = 10
_CELERY_APP = "tests.restores.shop:app"


def _give_no_seeds(db: Database) -> None:
    """Plant a fault: the jobs that the queue creates get the keys of their ids."""
    definition = db.value("select pg_get_functiondef('supervisor.record_causes'::regproc)")
    assert "a.seed is not null" in definition
    db.execute(definition.replace("a.seed is not null", "false"))


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.restores", description=__doc__)
    words.add_argument("--backups", type=int, default=200)
    words.add_argument(
        "--first", type=int, default=0, help=f"the number of the first run; each has {_BACKUPS_PER_RUN} backups"
    )
    words.add_argument("--seed", type=int, default=SystemRandom().randrange(10**6), help="default: random")
    words.add_argument("--procedure", choices=PROCEDURES, default="manual")
    words.add_argument("--underived-keys", action="store_true", help="give new jobs the keys of release 0.10")
    words.add_argument("--pg", default="18")
    asked = words.parse_args()
    logging.disable()  # jobs fail on purpose
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory(), processors=[lambda *_: ""])
    servers, began = Servers(), time.monotonic()
    totals, sorts = Counter(seed=asked.seed, backups=0, violations=0), Counter()
    try:
        db = Database.create(servers.get(asked.pg))
        os.environ.update(
            SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_CELERY=_CELERY_APP, SUPERVISOR_LOG_LEVEL="error"
        )
        import_handlers([f"celery:{_CELERY_APP}"])
        operator = PROCEDURES[asked.procedure](logins.as_login(db, db.conninfo, "operator"))
        if asked.underived_keys:
            _give_no_seeds(db)
        world = World(db, Backups(psycopg.connect(db.server.superuser_conninfo(db.name), autocommit=True)))
        for number in count(asked.first):
            if not (wanted := min(_BACKUPS_PER_RUN, asked.backups - totals["backups"])):
                break
            rng = Random(f"{asked.seed} {number}")
            run = world.play(rng)
            for taken in rng.sample(sorted(run.backups), min(wanted, len(run.backups))):
                restore = Restore(world, run, taken, Random(f"{asked.seed} {number} {taken}"))
                for sort, subject in restore.check(operator):
                    print(f"--seed {asked.seed} --first {number}, backup {taken}: {sort}: {subject}", flush=True)
                    sorts[sort.replace(" ", "_")] += 1
                totals.update(restore.totals, backups=1)
    finally:
        servers.close()
    totals["violations"] = sorts.total()
    for name, figure in {**totals, **sorts}.items():
        print(f"{name:<36}  {figure}")
    print(f"took {time.monotonic() - began:.0f} s, of which Python used {time.process_time():.0f} s")
    return int(bool(sorts))


if __name__ == "__main__":
    sys.exit(main())
