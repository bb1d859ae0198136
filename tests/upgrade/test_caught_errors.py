"""Recorded steps name the modules of our exceptions. Those names must mean the same class in both releases."""

import pytest

from supervisor import enqueue, signal
from supervisor.core.db.schema.migrate import migrate
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade.catching_handlers import CLASSES
from tests.upgrade.releases import previous


@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
def test_a_workflow_that_has_caught_one_of_our_exceptions_continues_in_the_other_release(blank_db, direction):
    db, old = blank_db, previous()
    first, second = (old.root, ROOT) if direction == "upgrade" else (ROOT, old.root)
    source = "".join(file.read_text() for file in (old.root / "supervisor").rglob("*.py"))
    names = [name for name in CLASSES if f"class {name}(" in source]
    assert {"Reject", "InDoubt", "StepTimeout"} <= set(names)
    assert old.command(db, "migrate").returncode == 0
    migrate(db.conninfo)
    conn, options = db.connect(), {"handlers": "tests.upgrade.catching_handlers", "roles": OWNER, "processes": 1}
    ids = {name: enqueue(conn, "catching", {"name": name}, max_attempts=1).id for name in names}

    with Service(db, root=first, **options) as service:
        db.wait_for("select count(*) from supervisor.job where claims = 0 or lease is not null", 0, 120)
        assert service.stop() == 0, service.tail()
    assert db.rows("select payload, last_error from supervisor.jobs where status <> 'queued'") == []
    signal(conn, "go")
    with Service(db, root=second, **options):
        db.wait_for("select count(*) from supervisor.job", 0, 120)

    ends = {job_id: end for job_id, *end in db.rows("select id, status, last_error from supervisor.jobs")}
    assert {name: ends[job_id] for name, job_id in ids.items()} == {name: ["done", None] for name in names}
