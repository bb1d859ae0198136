"""The short form of the mixer, and that nothing is left out of it. MIXER_SEED and MIXER_SECONDS change the run."""

import inspect
import os
import random

import pytest

from supervisor import handler
from supervisor.core.db.schema.rights import TABLES
from supervisor.core.model.options import EnqueueOptions
from tests.mixer import leftovers
from tests.mixer.checker import Checker
from tests.mixer.commands import COMMANDS
from tests.mixer.handlers import DECLARED
from tests.mixer.producer import GROUPS, WAYS
from tests.mixer.run import UPSETS, run
from tests.support.database import Database
from tests.support.sizes import FULL


@pytest.mark.timeout(600)
def test_every_job_ends_within_its_order_and_limits_and_leaves_nothing(db: Database) -> None:
    seconds = float(os.environ.get("MIXER_SECONDS", "60" if FULL else "8"))
    report = run(db, seed=int(os.environ.get("MIXER_SEED", "1")), seconds=seconds, per_s=25)
    print(report.text())
    assert not report.faults, report.text()
    assert report.used.keys() >= {*COMMANDS, *UPSETS, *WAYS} - {"schedule"}
    assert min(report.checked[rule] for rule in Checker.RULES) > 0, report.text()


def test_every_option_is_in_the_mix() -> None:
    rng = random.Random(0)
    of_jobs = {name for group in GROUPS for _ in range(50) for name in group(rng, [1, 2, 3])}
    assert of_jobs | {"headers", "schema"} == EnqueueOptions.__annotations__.keys()
    declared = {name for options in DECLARED.values() for name in options}
    assert declared | {"kind", "priority"} == inspect.signature(handler).parameters.keys()


def test_every_table_is_checked_for_leftovers_or_holds_nothing_of_jobs() -> None:
    named = [*leftovers.EMPTY, *leftovers.WITH_DEAD_JOBS, *leftovers.FOR_A_TIME, *leftovers.NOT_OF_JOBS]
    named += leftovers.WITH_PARTS
    assert sorted(named) == sorted(TABLES)
