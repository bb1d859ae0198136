"""A migration builds no index on a large table in its transaction. `migrate` builds it afterwards, beside the work."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor.core.db import statements
from supervisor.core.db.schema import late_indexes
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.script import script
from supervisor.errors import DatabaseUnavailable
from tests.support.database import Database
from tests.support.queue import Holder
from tests.support.waiting import wait_until

_MIGRATION = """
create index concurrently job_kinds on {schema}.job (kind) where priority = 7;
create index concurrently history_kinds on {schema}.history (kind) where priority = 7;
"""
_BUILT = "select i from pg_index, cast(indexrelid::regclass as text) i where indisvalid and i ~ '[.][a-z]+_kinds'"
_BOTH = [("supervisor.history_kinds",), ("supervisor.job_kinds",)]
_WAITS = (
    "select exists (select from pg_stat_activity where query like 'create index conc%%' and wait_event = 'virtualxid')"
)


@pytest.fixture
def since(db: Database, monkeypatch: pytest.MonkeyPatch) -> int:
    """The version of a database with jobs. The release has one more migration."""
    db.execute("select supervisor.enqueue('k') from generate_series(1, 3)")
    holder = Holder(db)
    holder.ack(*holder.claim(1).jobs)
    version, scripts = known_version(), statements.scripts
    added = {"schema/migrations": [(f"{version + 1:04}_kinds", _MIGRATION)]}
    monkeypatch.setattr(statements, "scripts", lambda folder: scripts(folder) + added.get(folder, []))
    return version


def built(db: Database) -> list[tuple[str]]:
    return db.rows(f"{_BUILT} order by 1")


def test_a_script_builds_the_indexes_of_small_tables(db: Database, since: int) -> None:
    db.connect(autocommit=True).execute(script(db.schema, since).encode())
    assert built(db) == _BOTH


def test_migrate_builds_what_a_script_has_left(db: Database, since: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_indexes, "SMALL_BYTES", 0)
    db.connect(autocommit=True).execute(script(db.schema, since).encode())
    assert built(db) == []
    migrate(db.conninfo)
    assert built(db) == _BOTH
    each = "select distinct count(*) from pg_indexes where tablename like 'history%%' and indexdef ~ 'priority = 7'"
    assert db.rows(f"{each} group by tablename") == [(1,)]


def test_jobs_go_on_during_a_build_and_a_failed_one_is_taken_up(
    db: Database, since: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_indexes, "SMALL_BYTES", 0)
    old = db.connect(autocommit=True)
    old.execute("begin isolation level repeatable read; select 1")
    with pytest.raises(DatabaseUnavailable, match=r"is migrated.* job_kinds is not built"):
        migrate(db.conninfo, lock_timeout_s=0.3)
    assert db.value("select max(version) from supervisor.migration") == since + 1
    old.execute("commit; begin isolation level repeatable read; select 1")
    with ThreadPoolExecutor(1) as pool:
        building = pool.submit(migrate, db.conninfo)
        wait_until(lambda: db.value(_WAITS), 20, "the build waits for the old transaction")
        db.execute("select supervisor.enqueue('k')")
        holder = Holder(db)
        assert holder.ack(*holder.claim(3).jobs).acked == 3
        assert migrate(db.conninfo).applied == (), "a second migration leaves the build to the first"
        old.execute("commit")
        building.result()
    assert built(db) == _BOTH
