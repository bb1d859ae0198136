"""Where release 0.6.0 contradicts its predecessors, a database keeps the default of the release that it comes from."""

import pytest

from supervisor.db.schema import expected_release
from supervisor.db.schema.migrate import migrate
from supervisor.db.schema.script import script
from supervisor.parent.schema_check import Expected, extra_workers_allowed
from supervisor.settings import Settings
from tests.e2e.test_check import shop  # noqa: F401
from tests.e2e.test_cli import cli  # noqa: F401
from tests.process.apart import pids, start, wait_status
from tests.support.jobs import enqueue
from tests.upgrade.releases import SCHEMAS, restore

# ruff: noqa: F811 - the fixtures

_RECORD = "update supervisor.migration set skipped_0_6 = %s where version = 1"


@pytest.mark.parametrize("as_sql", [False, True])
@pytest.mark.parametrize(
    ("release", "skipped"),
    [(None, False), ("0.5.0", True), ("0.6.0", False), ("0.7.0", False), ("0.8.0", False), ("0.9.0", False)],
)
def test_a_migration_records_whether_it_has_skipped_the_release(blank_db, release, skipped, as_sql):
    conn = blank_db.connect()
    if release is not None:
        restore(blank_db, release)
        assert expected_release.skipped_0_6(conn, "supervisor") is skipped

    if as_sql:
        conn.execute(script("supervisor", SCHEMAS.get(release, 0)).encode())
    migrate(blank_db.conninfo)

    assert expected_release.skipped_0_6(conn, "supervisor") is skipped


@pytest.mark.parametrize(
    ("skipped", "chosen", "is_off"),
    [
        (True, {"processes": 1}, True),
        (False, {"processes": 1}, False),
        (True, {"processes": 1, "extra_workers": 4}, False),
        (True, {"processes": 2}, False),
        (True, {}, False),
    ],
)
def test_only_an_explicit_single_process_turns_extra_workers_off(skipped, chosen, is_off):
    assert (extra_workers_allowed(Settings(**chosen), Expected("0.5", skipped)) == 0) is is_off


def test_a_single_process_stays_single_after_a_crash(db, service):
    db.execute(_RECORD, [True])
    one = start(service)
    wait_status(db, enqueue(db, "a.fragile", {"how": "crash"}), "dead")

    wait_status(db, later := enqueue(db, "a.fragile"), "done")

    assert pids(db, later) == one.wait_workers(1)
    assert "SUPERVISOR_EXTRA_WORKERS=4" in one.wait_event("extra_workers.off")["remedy"]


@pytest.mark.parametrize(
    ("skipped", "words", "writes"),
    [(True, [], False), (True, ["--import-network"], True), (False, ["--no-import-network"], False)],
)
def test_the_check_lets_an_import_write_only_if_that_is_allowed(db, shop, cli, skipped, words, writes):
    db.execute(_RECORD, [skipped])
    db.execute("create table imports (n int)")
    shop.write(
        f"import psycopg\nwith psycopg.connect({db.conninfo!r}) as c: c.execute('insert into imports values (1)')"
    )

    ran = cli("check", "--handlers", "shop", *words, **shop.env)

    assert (ran.code == 0, bool(db.rows("table imports"))) == (writes, writes), ran
    assert ("add --import-network" in ran.err) is not writes
