"""All processes that replay a database's workflows iterate over a set in the same order."""

import os
import subprocess
import sys

import pytest

from supervisor import enqueue, result_of, signal
from supervisor.core.db.queries import hash_seed as hash_seed_sql
from supervisor.core.model.handler import _registry
from tests.support.cli import cli  # noqa: F401

# ruff: noqa: F811 - the fixture

MODULE = "tests.workflows.set_handlers"


@pytest.fixture
def payload():
    before = dict(_registry)
    from tests.workflows.set_handlers import load, regular

    yield regular.new_job(load()).payload_json
    _registry.clear()
    _registry.update(before)


def test_a_loop_over_sets_replays_after_a_restart_in_a_check_and_in_a_dry_run(db, service, cli, payload):
    env = {"PYTHONHASHSEED": "random", "SUPERVISOR_HANDLERS": MODULE}  # no process is a fork of the tests' template
    conn = db.connect()
    for kind in ("sets.regular", "sets.isolated", "sets.regular"):
        db.execute("select from supervisor.enqueue(%s, %s::jsonb)", [kind, str(payload)])
    first = service(processes=1, env=env)
    db.wait_for("select count(*)::int from supervisor.step where name = 'closed'", 3, 60)
    first.stop()

    checked = cli("check", **env)
    assert checked.code == 0, checked.out

    signal(conn, "closed")
    db.execute("select supervisor.cancel_job(array[3]::bigint[])")
    db.execute("update supervisor.dead_letter set status = 'dead', reason = 'attempts'")
    assert "1 would succeed" in cli("jobs", "retry", "3", "--rehearse", "1", **env).out

    service(processes=1, env=env)
    db.wait_for("select count(*)::int from supervisor.jobs where status = 'done'", 2, 60)


AS_PIPX = ("sh", "-c", 'exec "$0" -E "$@"')


@pytest.mark.parametrize(("own_seed", "under"), [("", ()), ("random", ()), ("7", ()), ("", AS_PIPX)])
def test_the_users_own_seed_wins_and_handlers_see_the_users_environment(db, service, own_seed, under):
    conn = db.connect()
    job = enqueue(conn, "sets.seed", {})
    service(handlers=MODULE, processes=1, env={"PYTHONHASHSEED": own_seed}, under=under)
    seed = own_seed if own_seed == "7" else hash_seed_sql.read(conn, db.schema)
    command = [sys.executable, "-S", "-c", "print(hash('seed'))"]
    expected = int(subprocess.check_output(command, env={**os.environ, "PYTHONHASHSEED": seed}))
    assert result_of(conn, job, timeout=30) == [own_seed or None, expected, True]


def test_a_check_before_the_migration_finds_no_seed(db):
    with db.connect(autocommit=False) as conn:
        assert 0 < int(hash_seed_sql.read(conn, db.schema)) < 2**32
        conn.execute("alter table supervisor.migration drop column hash_seed")
        assert hash_seed_sql.read(conn, db.schema) is None
        conn.rollback()
