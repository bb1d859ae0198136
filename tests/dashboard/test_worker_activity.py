"""Parents record what their workers run. They do it more often only while a dashboard page is open."""

import json
import os
import signal
import time
from collections.abc import Callable
from typing import Any

from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import Service
from tests.support.waiting import wait_until

Start = Callable[..., Dashboard]
LOOK = "select pg_notify('supervisor', %s)"
SEEN = "select extract(epoch from max(seen_at))::float8 from supervisor.session where closed_at is null"


def doing(db: Database) -> list[dict[str, Any]]:
    """What the open sessions have recorded, by slot."""
    rows = db.rows("select doing from supervisor.session where closed_at is null and doing is not null order by name")
    return [row[0] for row in rows]


def test_parents_write_what_their_workers_run(db: Database, service: Callable[..., Service]) -> None:
    ids = enqueue(db, "t.sleep", {"seconds": 60}, count=3)
    one = service(processes=1, concurrency=2, prefetch=5, lease_s=3)
    db.wait_for("select count(*)::int from effects where note = 'start'", 2)

    os.kill(one.worker_pids()[0], signal.SIGSTOP)  # else it gives the third back after half a second

    [told] = wait_until(
        lambda: [t for t in doing(db) if (t["running"], t["claimed"]) == (2, 1)], 10, "it is written with the renewals"
    )
    os.kill(one.worker_pids()[0], signal.SIGCONT)

    assert (told["slot"], told["pid"], told["state"]) == (0, one.worker_pids()[0], "ready")
    assert {job["id"] for job in told["jobs"]} <= set(ids)
    assert [(job["kind"], job["phase"]) for job in told["jobs"]] == [("t.sleep", "started")] * 2
    assert all(abs(job["started"] - time.time()) < 30 for job in told["jobs"])


def test_worker_activity_is_written_each_second_while_it_is_viewed(
    db: Database, service: Callable[..., Service]
) -> None:
    """With the default lease the parent writes every ten seconds. After a look it writes each second for a while."""
    service(processes=2)
    wait_until(lambda: len(doing(db)) == 2, 20, "both workers are written down")
    began = db.value(SEEN)
    db.rows(LOOK, [json.dumps({"look": 3})])
    times = {began}
    until = time.monotonic() + 3.5
    while time.monotonic() < until:
        times.add(db.value(SEEN))
        time.sleep(0.05)
    assert 3 <= len(times) <= 6, f"{len(times)} writings in three seconds"
    worn_off = db.value(SEEN)
    [job_id] = enqueue(db, "t.effect")
    db.wait_for("select count(*)::int from effects where job_id = %s", 1, params=[job_id])
    assert db.value(SEEN) - worn_off < 1.5, "nobody looks any more"


def test_the_dashboard_throttles_its_viewer_notifications(
    db: Database, service: Callable[..., Service], dashboard: Start
) -> None:
    service(processes=1)
    listener = db.connect()
    listener.execute("listen supervisor")
    page = dashboard()
    for _ in range(30):
        page.get("/")
    looks = [n for n in listener.notifies(timeout=1.0) if "look" in n.payload]
    assert 1 <= len(looks) <= 2, "thirty pages at once, one word"
    [job_id] = enqueue(db, "t.sleep", {"seconds": 60})

    def shown(data: dict[str, Any]) -> bool:
        workers = [worker for one in data["supervisors"] for worker in one["workers"]]
        return any(job["id"] == job_id and worker["fresh"] for worker in workers for job in worker["jobs"])

    page.wait_json("/", shown, 8, "the job that runs is shown while one looks")
    assert page.json("/jobs?status=running")["jobs"][0]["id"] == job_id


def test_malformed_viewer_notifications_are_harmless(db: Database, service: Callable[..., Service]) -> None:
    one = service(processes=1)
    for odd in ({"look": "x"}, {"look": None}, {"look": 1e308}, {"look": -5}):
        db.rows(LOOK, [json.dumps(odd)])
    [job_id] = enqueue(db, "t.effect")
    db.wait_for("select count(*)::int from effects where job_id = %s", 1, params=[job_id])
    assert not one.events("parent.part_ended")
    assert not one.events("job.cancelling")


def test_without_supervisors_running_jobs_are_found_all_the_same(db: Database, dashboard: Start) -> None:
    """Claimed rows are at the front of their lanes, so they are found without a report from their worker."""
    ids = enqueue(db, "t.noop", count=50)
    db.execute("insert into supervisor.lane values ('default', 0)")
    db.execute("update supervisor.job set lease = 5, started_at = now() where id = any(%s)", [ids[:7]])
    page = dashboard()
    assert {job["id"] for job in page.json("/jobs?status=running")["jobs"]} == set(ids[:7])
    assert page.json(f"/jobs/{ids[0]}")["runs_on"] is None
    assert "No supervisor is running" in page.get("/").text
