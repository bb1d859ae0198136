"""Jobs and steps in a worker do not share an application context of Flask."""

import os
import signal
from typing import Any

import pytest

from supervisor import NewJob, enqueue_many
from tests.support.database import Database
from tests.support.sizes import FULL


@pytest.mark.parametrize("opened_by", ["import", "hook"])
def test_the_rollback_of_one_job_leaves_the_row_of_another(db: Database, service: Any, opened_by: str) -> None:
    service(processes=1, handlers="tests.process.flask_handlers", env={"FLASK_CONTEXT": opened_by})
    enqueue_many(db.connect(), [NewJob("flask.write", {"keeps": keeps}) for keeps in (True, False)])
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert db.rows("select status, last_error from supervisor.jobs") == [("done", None)] * 2
    assert db.rows("select note from effects") == [("ours, True",)]


def test_imports_in_parallel_steps_store_each_row_once_under_kills(db: Database, service: Any, report: Any) -> None:
    imports, kills = (200, 20) if FULL else (12, 2)
    db.execute("create table contact (id serial primary key, upload int, line int, pid int)")
    db.execute("grant all on contact, contact_id_seq to public")
    enqueue_many(db.connect(), [NewJob("flask.import", {"upload": upload}) for upload in range(imports)])
    service(processes=2, concurrency=2, handlers="tests.process.flask_imports", retry_base_s=0.05, max_crashes=100)

    killed = [0]
    for kill in range(kills):
        rows = imports * 40 * kill // (kills + 2)
        newest = f"select pid from contact where id > {rows} and pid <> all (array{killed}) order by id desc limit 1"
        db.wait_for(f"select exists ({newest})", True, 120)
        killed.append(db.value(newest))
        os.kill(killed[-1], signal.SIGKILL)
    db.wait_for("select count(*) from supervisor.history", imports, 300)

    assert db.rows("select count(*), count(distinct (upload, line)) from contact") == [(imports * 40, imports * 40)]
    assert db.rows("select note from effects") == [], "no attempt has failed"
    report(f"{imports} imports of 40 rows, {kills} kills: each row once")
