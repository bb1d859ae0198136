"""Scheduled runs, child jobs and compensations have one key for each effect, in an upgrade and in a rollback."""

import itertools
from contextlib import ExitStack

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.database import EFFECTS
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade import releases
from tests.upgrade.rolling import KILLS, kill_in_a_call

HANDLERS = "tests.upgrade.derived_handlers"
SEEDED = "select count(distinct kind) from supervisor.jobs where headers ? 'supervisor-seed'"
KEYS = "select split_part(note, '=', 1), count(distinct note), count(*) from effects group by 1"


@pytest.mark.timeout(1800)
def test_no_effect_has_two_keys_in_an_upgrade_and_a_rollback(blank_db, tmp_path):
    db, numbers = blank_db, itertools.count()
    old, new = releases.previous(), releases.Release(ROOT, "this")
    db.execute(EFFECTS)
    assert old.command(db, "migrate").returncode == 0

    with ExitStack() as stack:

        def start(release):
            name = f"s{next(numbers)}"
            settings = {"processes": 1, "retry_base_s": 0.05, "drain_timeout_s": 0.1, "run_dir": tmp_path / name}
            service = Service(db, handlers=HANDLERS, root=release.root, roles=OWNER, name=name, **settings)
            stack.enter_context(service).wait_ready(60)
            return service

        def replace(leaving, release):
            coming = start(release)
            for service in [leaving, coming] * KILLS:
                kill_in_a_call(db, service)
            assert leaving.stop() in (exit_codes.OK, exit_codes.CUT)
            return coming

        service = start(old)
        assert new.command(db, "migrate").returncode == 0
        service = replace(service, new)
        db.wait_for(SEEDED, 3, 120)
        for _ in range(KILLS):
            kill_in_a_call(db, service)
        service = replace(service, old)
        db.execute("select supervisor.pause_schedule(name) from supervisor.schedule")
        db.wait_for("select count(*) from supervisor.job", 0, 200)
        assert service.stop() == exit_codes.OK

    assert db.rows("select kind, last_error from supervisor.jobs where status = 'dead'") == []
    effects = db.rows(KEYS)
    assert [what for what, keys, _ in effects if keys != 1] == []
    assert db.value("select count(distinct split_part(note, '=', 2)) from effects") == len(effects)
    repeated = sum(calls - 1 for *_, calls in effects)
    assert repeated > 0
    print(f"{len(effects)} effects, {repeated} calls were repeated")
