"""A migration gets through beside an application and the last release's workers, and fails none of their calls."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext

import psycopg
import pytest
import sqlalchemy
from alembic.migration import MigrationContext
from alembic.operations import Operations

from supervisor.core.db.schema import migrate as migrating
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.script import script
from supervisor.core.db.statements import render
from supervisor.errors import DatabaseUnavailable
from tests.support.libraries import url
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until
from tests.upgrade import releases
from tests.upgrade.catalog import FUNCTIONS
from tests.upgrade.traffic import ANYTHING, ENQUEUES, WITHOUT_UNIQUE_HOLD, Traffic

pytestmark = pytest.mark.slow

ROUNDS = int(os.environ.get("TEST_ROUNDS") or (20 if FULL else 1))
WAYS = [
    *((release, "command") for release in releases.SCHEMAS),
    ("0.2.0", "script"),
    (releases.LAST, "script"),
    (releases.LAST, "transaction"),
]


def upgrade(db, release, way):
    """Return the warnings. A script runs in Alembic: as the manual says, or in its transaction."""
    if way == "command":
        migrate(db.conninfo)
        return []
    said = []
    with sqlalchemy.create_engine(url(db, "psycopg"), poolclass=sqlalchemy.NullPool).connect() as conn:
        conn.connection.add_notice_handler(lambda one: said.append((one.severity_nonlocalized, one.message_primary)))
        context = MigrationContext.configure(conn)
        with context.begin_transaction(), context.autocommit_block() if way == "script" else nullcontext():
            Operations(context).execute(script("supervisor", releases.SCHEMAS[release]))
    return [text for severity, text in said if severity == "WARNING"]


@pytest.mark.timeout(180)
@pytest.mark.parametrize("seed", range(ROUNDS))
@pytest.mark.parametrize(("release", "way"), WAYS)
def test_a_migration_gets_through_beside_transactions_that_overlap(blank_db, release, way, seed):
    """Older supervisors must have stopped.

    A script in a transaction has no doors, so its clients only enqueue. They do not use `unique_hold`, because they
    would take that table and `gated` in both orders. The next test shows what happens then.
    """
    db, old = blank_db, releases.of(release)
    assert old.command(db, "migrate").returncode == 0
    settings = {"handlers": "tests.upgrade.plain_handlers", "processes": 1}
    with ExitStack() as stack:
        if release == releases.LAST:
            service = stack.enter_context(Service(db, root=old.root, **settings))
            service.wait_ready(60)
        with Traffic(db, WITHOUT_UNIQUE_HOLD if way == "transaction" else ANYTHING, seed) as traffic:
            wait_until(lambda: len(traffic.added) > 30, 30, "the clients are at work")
            began = time.monotonic()
            warnings = upgrade(db, release, way)
            took_s = time.monotonic() - began
        print(f"{release} by {way}: took {took_s:.1f} s; the longest call {max(traffic.waits_s):.2f} s")
        assert traffic.errors == []
        assert any("autocommit_block" in text for text in warnings) == (way == "transaction")
        if release != releases.LAST:
            service = stack.enter_context(Service(db, **settings))
        db.wait_for("select array_agg(id order by id) from supervisor.history", sorted(traffic.added), 60)
        assert service.stop() == 0
    assert db.value("select max(version) from supervisor.migration") == known_version()
    assert [event for event in service.log if event["level"] == "error"] == []


def test_a_script_in_a_transaction_fails_no_call_and_is_whole_if_it_cannot_get_its_locks(blank_db):
    db, since = blank_db, releases.SCHEMAS[releases.LAST]
    releases.create_schema(db.conninfo)
    expected_version = known_version()
    with Traffic(db, ENQUEUES, 0) as traffic:
        wait_until(lambda: len(traffic.added) > 30, 30, "the clients are at work")
        try:
            with db.connect(autocommit=False) as conn:
                conn.execute("set lock_timeout = '10s'")
                conn.execute(script("supervisor", since))
        except psycopg.errors.LockNotAvailable as error:  # the usual outcome, unless the clients happen to leave a gap
            refusal, expected_version = str(error), since

    assert traffic.errors == []
    assert db.value("select count(*) from supervisor.job") == len(traffic.added)
    assert db.value("select max(version) from supervisor.migration") == expected_version
    assert expected_version != since or "autocommit_block" in refusal


@pytest.mark.pg("18")
@pytest.mark.parametrize("release", releases.SCHEMAS)
def test_calls_blocked_by_a_migration_run_on_the_new_release(blank_db, release):
    """Old texts list the columns of a table, and call functions that are gone. A session with plans waits elsewhere."""
    db = blank_db
    releases.restore(db, release)
    db.execute(render(f"do $x$ begin {migrating.preparation('supervisor')} end $x$", "supervisor"))
    calls = [(db.connect(), call) for call in ANYTHING * 2 if "enqueue" in call]
    expected = [len(conn.execute(call.replace("KEY", "warm")).fetchall()) for conn, call in calls[: len(calls) // 2]]
    for conn, _ in calls[: len(calls) // 2]:
        conn.execute("set lock_timeout = '1s'")  # afterwards, the calls briefly wait for each other

    with ThreadPoolExecutor(len(calls)) as pool, db.connect(autocommit=False) as migration:
        migration.execute(script("supervisor", releases.SCHEMAS[release]))
        begun = [pool.submit(conn.execute, call.replace("KEY", str(n))) for n, (conn, call) in enumerate(calls)]
        waiting = (
            "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
        )
        db.wait_for(f"{waiting} and query_start < clock_timestamp() - interval '2 s'", len(calls))

    added = [[one for (one,) in call.result()] for call in begun]
    assert [db.value("select count(*) from supervisor.job where id = any(%s)", [ids]) for ids in added] == expected * 2


@pytest.mark.pg("18")
@pytest.mark.parametrize("way", ["command", "script"])
def test_a_migration_that_gives_up_leaves_the_functions_as_they_were(blank_db, way):
    db = blank_db
    releases.restore(db, "0.2.0")
    before = db.rows(FUNCTIONS)
    conn, dump = db.connect(), db.connect(autocommit=False, application_name="pg_dump")
    conn.execute("set lock_timeout = '300ms'")
    dump.execute("select from supervisor.gated")
    ways = {
        "command": lambda: migrate(db.conninfo, lock_timeout_s=0.3),
        "script": lambda: conn.execute(script("supervisor", 29)),
    }

    with pytest.raises((DatabaseUnavailable, psycopg.errors.LockNotAvailable), match=r"pid \d+ \(pg_dump\)"):
        ways[way]()

    assert db.rows(FUNCTIONS) == before
    assert db.value("select to_regtype('supervisor.door')") is None


def test_with_nothing_to_do_a_migration_does_not_wait_for_a_dump(db):
    with db.connect(autocommit=False) as dump:
        dump.execute("lock supervisor.migration, supervisor.jobs in access share mode")
        assert migrate(db.conninfo, lock_timeout_s=0).applied == ()
