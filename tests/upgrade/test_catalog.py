"""An upgraded schema is the same as a new one, so a test that passes on one of them holds for both."""

import re
import subprocess

import pytest

from supervisor.core.db.schema.migrate import migrate
from tests.support.database import Database
from tests.upgrade import releases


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
