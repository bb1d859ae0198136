"""A new column of a job is one name in the list, one migration, and what uses it."""

from collections.abc import Iterator

import pytest

from supervisor.core.db import statements
from supervisor.core.db.queries.run_ends import finish_with_results_parameters
from supervisor.core.db.schema import job_columns
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Ack
from tests.support.database import Database
from tests.support.queue import Holder

_MIGRATION = """
alter table {schema}.job add column tenant text;
alter table {schema}.history add column tenant text;
alter table {schema}.dead_letter add column tenant text;
"""
_VIEW = "select attname::text, atttypid::regtype::text from pg_attribute where attrelid = 'supervisor.jobs'::regclass"


@pytest.fixture
def tenants(db: Database, monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    """A database of this release, then upgraded to one whose jobs have a tenant."""
    db.execute("create view mine as select id, status from supervisor.jobs")
    before = db.rows(f"{_VIEW} order by attnum")
    scripts = statements.scripts
    added = {"schema/migrations": [("9998_tenant", _MIGRATION)]}
    with monkeypatch.context() as patched:
        patched.setattr(statements, "scripts", lambda folder: scripts(folder) + added.get(folder, []))
        patched.setattr(job_columns, "ADDED", (*job_columns.ADDED, "tenant"))
        statements.render.cache_clear()
        report = migrate(db.conninfo)
        assert (report.applied, report.functions_installed) == (("9998_tenant",), True)
        assert db.rows(f"{_VIEW} order by attnum") == [*before, ("tenant", "text")]
        yield db
    statements.render.cache_clear()


def test_a_new_column_goes_with_the_job_wherever_it_goes(tenants: Database) -> None:
    """To the history by each kind of acknowledgement, to the dead letters, and back by a retry."""
    db = tenants
    db.execute("insert into supervisor.job (kind, tenant) select 'k', 'tenant ' || n from generate_series(1, 8) n")
    holder = Holder(db)
    place, id_, result, recovered, dead, cancelled, running = holder.claim(7).jobs
    assert holder.ack(place).acked == 1
    assert holder.ack(id_._replace(tid="")).acked == 1
    kept = [(Ack(result.id, result.token, 0.1), "1", 60.0)]
    parameters = finish_with_results_parameters(holder.session, kept, 1)
    assert holder.conn.execute(statement("finish_with_results", db.schema), parameters).fetchall() == [(result.id,)]
    assert holder.settle(recovered, "done")[recovered.id][0] == "done"
    assert holder.settle(dead, "dead")[dead.id][0] == "dead"
    db.rows("select supervisor.cancel_job(%s)", [[cancelled.id]])
    assert holder.settle(cancelled, "failed")[cancelled.id][0] == "cancelled"
    tenants_by_status = "select status, tenant from supervisor.jobs order by id"
    ended = [("done", f"tenant {n}") for n in (1, 2, 3, 4)]
    alive = [("running", "tenant 7"), ("queued", "tenant 8")]
    assert db.rows(tenants_by_status) == [*ended, ("dead", "tenant 5"), ("cancelled", "tenant 6"), *alive]
    db.rows("select supervisor.retry_job(%s)", [[dead.id, cancelled.id]])
    assert db.rows(tenants_by_status) == [*ended, ("queued", "tenant 5"), ("queued", "tenant 6"), *alive]
    assert running.id == 7
    assert db.value("select count(*)::int from mine") == 8, "a view of the user's over `jobs` is still there"
