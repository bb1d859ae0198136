"""An upgraded schema is the same as a new one, so a test that passes on one of them holds for both."""

import re
import subprocess

import pytest

from supervisor.core.db.schema import locking
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.db.schema.script import script
from supervisor.core.db.statements import render
from tests.support.database import Database
from tests.upgrade import releases

UNPLANNED_TABLES = """
select oid, relname from pg_class
 where relnamespace = 'supervisor'::regnamespace and relkind in ('r', 'p', 'v') and not relispartition
   and oid <> all (%s::oid[])
"""
LOCKS_THAT_BLOCK_WRITES = """
select distinct relation from pg_locks
 where pid = pg_backend_pid() and mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
"""


def catalog_of(db):
    """The definitions of all tables, indexes and functions, except for the partitions of single days."""
    days = "--exclude-table=supervisor.*_[0-9][0-9][0-9][0-9]*"
    command = [db.server.program("pg_dump"), "--schema-only", "--schema=supervisor", days, db.conninfo]
    text = re.sub(r"\\(un)?restrict \w+", "", subprocess.check_output(command, text=True))
    # A restore regroups `(a and b) and c` in a check.
    return re.sub(r"CONSTRAINT \w+ CHECK .*", lambda check: re.sub("[()]", "", check[0]), text).split("\n--\n")


def test_an_upgraded_database_has_the_catalog_of_a_new_one(blank_db, server, request):
    upgraded = Database.create(server, migrated=False)
    request.addfinalizer(upgraded.drop)
    releases.create_schema(upgraded.conninfo)
    created_by = upgraded.value("select max(functions_by) from supervisor.migration")

    migrate(upgraded.conninfo)
    migrate(blank_db.conninfo)

    assert releases.COMMITS[created_by] == releases.PUBLISHED
    assert catalog_of(upgraded) == catalog_of(blank_db)


@pytest.mark.pg("18")  # the server that wrote the dumps
@pytest.mark.parametrize("release", releases.SCHEMAS)
def test_so_has_the_stored_database_of_each_release(blank_db, server, request, release):
    upgraded = Database.create(server, migrated=False)
    request.addfinalizer(upgraded.drop)
    releases.restore(upgraded, release)

    migrate(upgraded.conninfo)
    migrate(blank_db.conninfo)

    assert catalog_of(upgraded) == catalog_of(blank_db)


@pytest.mark.pg("18")
@pytest.mark.parametrize("release", releases.SCHEMAS)
def test_a_migration_locks_each_table_that_it_changes_before_it_begins(blank_db, release):
    """Later it waits for a lock only briefly, so under load it would never get a table that was left out."""
    releases.restore(blank_db, release)
    blank_db.execute("select supervisor.make_partitions(31)")  # the migration skips them if `history` is locked
    planned = blank_db.value(render(f"select {locking.tables()}::oid[]", "supervisor"))
    unplanned = dict(blank_db.rows(UNPLANNED_TABLES, [planned]))

    with blank_db.connect(autocommit=False) as conn:
        conn.execute(script("supervisor", releases.SCHEMAS[release]))
        locked = conn.execute(LOCKS_THAT_BLOCK_WRITES).fetchall()

    assert {oid for (oid,) in locked} >= set(planned) != set()
    assert [unplanned[oid] for (oid,) in locked if oid in unplanned] == []
