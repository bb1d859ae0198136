"""Jobs that have recorded the message of an error finish, whichever release has worded it."""

import pytest

from supervisor import result_of, signal
from supervisor.core.db.schema.migrate import migrate
from tests.support.cli import Cli
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade import releases

HANDLERS = "tests.upgrade.wording_handlers"
CAUSES = ("timed_out", "cancelled", "child_gone", "step_failed")


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
def test_workflows_that_passed_a_message_to_a_step_finish_after_the_upgrade(blank_db, tmp_path, release):
    db, old, conn = blank_db, releases.of(release), blank_db.connect()
    assert old.command(db, "migrate").returncode == 0
    add = "select * from supervisor.enqueue(%s, jsonb_build_object('cause', %s::text))"
    ids = {(how, cause): db.value(add, [f"wording.{how}", cause]) for how in ("strict", "inferred") for cause in CAUSES}
    settings = {"handlers": HANDLERS, "roles": OWNER, "processes": 1, "queues": "default"}
    with Service(db, root=old.root, **settings) as service:
        db.wait_for("select count(*) from supervisor.job where queue = 'nobody'", 2, 60)
        children = [str(one) for (one,) in db.rows("select id from supervisor.job where queue = 'nobody'")]
        deleted = old.command(db, "jobs", "delete", *children, "--yes")
        assert deleted.returncode == 0, deleted.stderr
        db.wait_for("select count(*) from supervisor.step where name = 'upgraded'", len(ids), 60)
        assert service.stop() == 0

    migrate(db.conninfo)
    checked = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_HANDLERS=HANDLERS)("check")
    assert "all are compatible" in checked.out, checked
    signal(conn, "upgraded")
    with Service(db, **settings):
        db.wait_for("select count(*) from supervisor.job", 0, 60)

    assert db.rows("select id, last_error from supervisor.jobs where status = 'dead'") == []
    reworded = [cause for cause in CAUSES if not result_of(conn, ids["strict", cause], timeout=0)]
    assert reworded == (["cancelled", "child_gone"] if release == "0.4.0" else [])
