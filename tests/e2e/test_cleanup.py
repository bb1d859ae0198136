"""A transaction does not make an interrupted job a success, and commits once."""

import pytest

from supervisor import cancel_jobs, enqueue, retry_jobs
from tests.support.waiting import wait_until

ENDS = {"finally": "dead", "replaced": "dead", "caught": "dead", "uncancelled": "done", "before": "dead"}


@pytest.mark.parametrize("interruption", ["timeout", "cancel", "deploy"])
def test_an_interrupted_run_is_done_only_if_it_says_that_it_has_finished(db, service, interruption):
    conn, ends = db.connect(), ENDS | ({"thread": "dead"} if interruption == "cancel" else {})
    if interruption == "cancel":
        del ends["before"]  # its job is shown as done, so it cannot be cancelled
    db.execute("create table written (id bigint)")
    running = service(handlers="tests.e2e.cleanup_handlers", processes=1, drain_timeout_s=0.1)
    ids = {name: enqueue(conn, f"cleanup.{name}", timeout=2 if interruption == "timeout" else 600).id for name in ends}
    begun = "select count(*) from supervisor.jobs where progress is not null or finished_at is not null"
    db.wait_for(begun, len(ids), 30)
    if interruption == "cancel":
        cancel_jobs(conn, list(ids.values()))
    elif interruption == "deploy":
        running.stop()

    def found():
        statuses = dict(db.rows("select id, status from supervisor.jobs"))
        return {name: statuses[one] for name, one in ids.items()}

    wait_until(lambda: found() == ends, 30, "all have ended")
    assert db.rows("select distinct reason from supervisor.jobs where status = 'dead'") == [("committed",)]
    assert "work may be incomplete" in db.value(
        "select last_error from supervisor.jobs where id = %s", [ids["finally"]]
    )
    retry_jobs(conn, list(ids.values()))
    assert found() == ends
    assert db.rows("select id from written order by id") == [(one,) for one in ids.values()]
