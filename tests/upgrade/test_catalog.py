"""An upgraded schema is the same as a new one, so a test that passes on one of them holds for both."""

import re
import subprocess

from supervisor.db.schema.migrate import migrate
from tests.support.database import Database
from tests.upgrade import releases


def catalog_of(db):
    command = [db.server.program("pg_dump"), "--schema-only", "--schema=supervisor", db.conninfo]
    return re.sub(r"\\(un)?restrict \w+", "", subprocess.check_output(command, text=True)).split("\n--\n")


def test_an_upgraded_database_has_the_catalog_of_a_new_one(blank_db, server, request):
    upgraded = Database.create(server, migrated=False)
    request.addfinalizer(upgraded.drop)
    releases.create_schema(upgraded.conninfo)
    created_by = upgraded.value("select max(functions_by) from supervisor.migration")

    migrate(upgraded.conninfo)
    migrate(blank_db.conninfo)

    assert releases.COMMITS[created_by] == releases.PUBLISHED
    assert catalog_of(upgraded) == catalog_of(blank_db)
