"""Whoever migrates, the queue belongs to the owner of its schema."""

import psycopg
import pytest

from supervisor.core.db.schema.migrate import migrate
from supervisor.core.db.schema.script import script
from supervisor.errors import SettingsInvalid
from tests.support.servers import ROLE
from tests.upgrade.releases import SCHEMAS, restore

pytestmark = pytest.mark.pg("18")  # the server that wrote the dumps

OF_OTHERS = """
select name from (select relname, relnamespace, relowner from pg_class
                   union select proname, pronamespace, proowner from pg_proc
                   union select typname, typnamespace, typowner from pg_type where typelem = 0) o (name, schema, owner)
 where schema = 'supervisor'::regnamespace and owner <> %s::regrole order by 1
"""


@pytest.fixture
def superuser(blank_db):
    return blank_db.server.superuser_conninfo(blank_db.name)


@pytest.mark.parametrize("as_script", [False, True])
@pytest.mark.parametrize("release", [None, "0.1.0"])
def test_objects_that_a_superuser_adds_belong_to_the_owner(blank_db, superuser, release, as_script):
    if release:
        restore(blank_db, release)
    else:
        blank_db.execute("create schema supervisor")

    if as_script:
        with psycopg.connect(superuser) as conn:
            conn.execute(script("supervisor", SCHEMAS.get(release, 0)))
    else:
        migrate(superuser)

    assert blank_db.rows(OF_OTHERS, [ROLE]) == []


def test_only_objects_that_an_earlier_migration_left_to_a_superuser_are_handed_over(blank_db, superuser):
    restore(blank_db, "0.3.0")
    with psycopg.connect(superuser) as conn:
        for one in ("function supervisor.enqueue", "table supervisor.message", "domain supervisor.job_name"):
            conn.execute(f"alter {one} owner to current_user")
        conn.execute("create table supervisor.audit (); create function supervisor.mine() returns int return 1")

    with pytest.raises(SettingsInvalid, match=r"3 objects .* Migrate once as a superuser"):
        migrate(blank_db.conninfo)
    migrate(superuser)

    assert blank_db.rows(OF_OTHERS, [ROLE]) == [("audit",), ("mine",)]


def test_a_queue_in_the_schema_of_an_administrator_stays_with_the_role_that_installed_it(blank_db, superuser):
    restore(blank_db, "0.2.0")
    with psycopg.connect(superuser) as conn:
        conn.execute(f"alter schema supervisor owner to current_user; grant all on schema supervisor to {ROLE}")

    migrate(superuser)

    assert blank_db.rows(OF_OTHERS, [ROLE]) == []
