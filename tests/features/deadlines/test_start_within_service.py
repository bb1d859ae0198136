"""A running service cancels jobs that did not start in time, and tells those who wait for them."""

from collections.abc import Callable

import pytest

from supervisor import enqueue
from supervisor.errors import JobCancelled
from tests.support.database import Database
from tests.support.service import Service
from tests.support.waiting import wait_until


def test_no_late_job_runs_and_callers_are_notified(db: Database, service: Callable[..., Service]) -> None:
    conn = db.connect()
    # These are late before the service starts, and only its workers can find them.
    stale = [enqueue(conn, "t.effect", {"note": "late"}, start_within=0.001).id for _ in range(20)]
    db.execute("delete from supervisor.gate_note")
    one = service(processes=1, health_port="auto")
    assert enqueue(conn, "t.effect", {"note": "in time"}, start_within=30)
    db.rows("select supervisor.pause_queue('paused')")
    waits = enqueue(conn, "t.effect", {"note": "late"}, queue="paused", start_within=0.5)
    with pytest.raises(JobCancelled) as caught:
        waits.result(conn, timeout=15)
    assert caught.value.reason == "expired"
    db.wait_for("select count(*) from supervisor.job where queue <> 'paused'", 0, 15)
    reasons = "select distinct status, reason from supervisor.jobs where id = any (%s)"
    assert db.rows(reasons, [[*stale, waits.id]]) == [("cancelled", "expired")]
    assert db.rows("select distinct note from effects") == [("in time",)]
    wait_until(lambda: one.metric("supervisor_jobs_total", outcome="expired") == 21, 10, "each is counted once")
    assert one.events("job.expired")
