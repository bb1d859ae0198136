"""`supervisor check` names the application's objects that would stop the migration, and no others."""

import json

import psycopg
import pytest

from supervisor.core.db.schema.dependents import blocking_objects
from supervisor.core.db.schema.migrate import migrate
from tests.support.service import ROOT
from tests.upgrade.releases import LAST, SCHEMAS, Release, restore

pytestmark = pytest.mark.pg("18")  # the server that wrote the dumps

CALLS = """
select p.oid, p.proname, format('select 1 from supervisor.%I(%s)', p.proname,
              (select string_agg('null::' || t::regtype, ', ') from unnest(p.proargtypes) t))
  from pg_proc p where p.pronamespace = 'supervisor'::regnamespace
"""


@pytest.mark.parametrize("release", list(SCHEMAS)[1:])
def test_the_prediction_is_right_for_every_documented_function(blank_db, release):
    restore(blank_db, release)
    manual = (ROOT / "docs/reference/sql.md").read_text()
    calls = {oid: call for oid, name, call in blank_db.rows(CALLS) if f"supervisor.{name}(" in manual}
    assert len(calls) > 10
    with blank_db.connect() as conn, conn.transaction(force_rollback=True):
        for oid, call in calls.items():
            conn.execute(f"create view public.v{oid} as {call}")
        predicted = {dependent for dependent, _ in blocking_objects(conn, "supervisor")}

    migrate(blank_db.conninfo)

    assert predicted == {f"view public.v{oid}" for oid in calls.keys() - {row[0] for row in blank_db.rows(CALLS)}}


def test_the_check_names_a_function_and_its_remedy_works(blank_db):
    restore(blank_db, "0.5.0")
    head, body = "create or replace function public.greet() returns bigint", "select id from supervisor.enqueue('k')"
    blank_db.execute(f"{head} begin atomic {body}; end")

    done = Release(ROOT, "this tree").command(blank_db, "check", "--json", "--queue", "none")

    found = [one["detail"] for one in json.loads(done.stdout)["findings"] if one["check"] == "migration"]
    assert (done.returncode, found) == (4, ["function public.greet() depends on supervisor.enqueue"])
    blank_db.execute(f"{head} language sql as $$ {body} $$")
    migrate(blank_db.conninfo)
    assert blank_db.value("select public.greet()")


def test_a_function_that_depends_on_enqueue_does_not_stop_the_upgrade_from_the_last_release(blank_db):
    restore(blank_db, LAST)
    blank_db.execute("create function greet() returns bigint begin atomic select id from supervisor.enqueue('k'); end")

    migrate(blank_db.conninfo)

    assert blank_db.value("select greet()")


def test_a_view_on_a_removed_function_is_named_by_the_check_and_by_the_migration(blank_db):
    restore(blank_db, LAST)
    blank_db.execute("create view public.stuck as select supervisor.celery_expected_release()")
    blank_db.execute("create function supervisor.mine() returns int return 1")
    blank_db.execute("create view public.unaffected as select supervisor.mine()")

    assert blocking_objects(blank_db.connect(), "supervisor") == [("view public.stuck", "celery_expected_release")]
    with pytest.raises(psycopg.errors.DependentObjectsStillExist, match=r"view stuck depends .* Nothing was changed"):
        migrate(blank_db.conninfo)

    blank_db.execute("drop view public.stuck")
    migrate(blank_db.conninfo)
    assert blank_db.value("select * from public.unaffected") == 1
