"""Jobs do not share an application context of Flask that was opened once for the whole worker."""

from typing import Any

import pytest

from supervisor import NewJob, enqueue_many
from tests.support.database import Database


@pytest.mark.parametrize("opened_by", ["import", "hook"])
def test_the_rollback_of_one_job_leaves_the_row_of_another(db: Database, service: Any, opened_by: str) -> None:
    service(processes=1, handlers="tests.process.flask_handlers", env={"FLASK_CONTEXT": opened_by})
    enqueue_many(db.connect(), [NewJob("flask.write", {"keeps": keeps}) for keeps in (True, False)])
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert db.rows("select status, last_error from supervisor.jobs") == [("done", None)] * 2
    assert db.rows("select note from effects") == [("ours, True",)]
