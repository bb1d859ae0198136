"""A machine is gone with everything on it; what it ran is found by its leases, not by names or rows of workers."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from supervisor.core.client.enqueueing import enqueue
from tests.support import proc
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

Start = Callable[..., Service]
LEASE_S = 3.0 if FULL else 5.0
REAP_S = 0.5
NOISE_S = 2.0

SETTINGS: dict[str, Any] = {
    "handlers": MODULES,
    "name": "pod-0",
    "processes": 2,
    "concurrency": 10,
    "lease_s": LEASE_S,
    "reap_every_s": REAP_S,
    "retry_base_s": 0.01,
}


def kill_everything(service: Service) -> None:
    """End every process of *service* at once, as a power cut does."""

    def gone() -> bool:
        for process in service.processes():
            proc.kill(process.pid)
        return not service.processes() and not service.alive

    wait_until(gone, what="no process is left")


@pytest.mark.parametrize("rows_too", [False, True], ids=["killed", "killed_and_its_rows_deleted"])
def test_jobs_of_a_dead_node_are_taken_up_within_lease_and_reaper_interval(
    db: Database, service: Start, rows_too: bool
) -> None:
    """A pod comes back under its own name; also when every row about workers was cleaned away before."""
    first = service(**SETTINGS)
    conn = db.connect()
    jobs = [enqueue(conn, "t.sleep", {"seconds": 0.0 if n % 2 else 3600.0}).id for n in range(10)]
    long = [job for n, job in enumerate(jobs) if n % 2 == 0]
    db.wait_for("select count(*) from effects where note = 'start'", 10)
    db.wait_for("select count(*) from supervisor.history", 5)
    if rows_too:
        db.execute("delete from supervisor.session")
        db.execute("delete from supervisor.parent")
        db.execute("delete from supervisor.waiting")
    kill_everything(first)
    died = time.monotonic()
    db.execute("update supervisor.job set payload = '{\"seconds\": 0}'")
    held = [row[0] for row in db.rows("select id from supervisor.jobs where status <> 'done'")]
    assert set(long) == set(held)

    second = service(**SETTINGS)
    db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 10, 25)  # sooner than the default lease
    took = time.monotonic() - died
    print(f">>> {len(held)} jobs done {took:.1f} s after the death")
    assert took < within(LEASE_S + REAP_S + NOISE_S)
    rows = db.rows("select attempts, crashes from supervisor.jobs where id = any(%s)", [held])
    assert set(rows) == {(1, 1)}, "one crash each, for the lost lease, and no attempt"
    assert set(db.effects("start").values()) <= {1, 2}
    wait_until(lambda: second.metric("supervisor_reaped_total") == len(held), what="the reaped are counted")
    assert second.stop() == 0


def test_a_service_that_is_restarted_where_it_was_killed_takes_its_jobs_up_at_once(
    db: Database, service: Start, tmp_path: Path
) -> None:
    """A whole container is killed and started again. Its jobs do not wait for the lease of 30 s."""
    settings = {
        **SETTINGS,
        "processes": 1,
        "concurrency": 2,
        "prefetch": 10,
        "lease_s": 30,
        "run_dir": tmp_path / "run",
    }
    first = service(**settings)
    jobs = [enqueue(db.connect(), "t.sleep", {"seconds": 3600.0}).id for _ in range(2)]
    db.wait_for("select count(*) from effects where note = 'start'", 2)
    kill_everything(first)
    db.execute("update supervisor.job set payload = '{\"seconds\": 0}'")
    second = service(**settings)
    db.wait_for("select count(*) from supervisor.jobs where crashes = 1", 2, within(2, busy_s=15))
    db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 2, 15)
    assert db.rows("select id, crashes from supervisor.jobs order by id") == [(job, 1) for job in jobs]
    assert "has died, along with all of its workers" in second.wait_event("lease.reaped")["reason"]
    assert second.stop() == 0


def test_a_living_service_whose_rows_are_deleted_goes_on(db: Database, service: Start, tmp_path: Path) -> None:
    """If an operator deletes the rows of workers, the running jobs run again. No job is lost."""
    one = service(**{**SETTINGS, "processes": 1})
    conn = db.connect()
    jobs = [enqueue(conn, "t.wait", {"file": str(tmp_path / "end")}).id for _ in range(5)]
    db.wait_for("select count(*) from effects where note = 'start'", 5)
    db.execute("delete from supervisor.session")
    db.execute("delete from supervisor.parent")
    one.wait_event("session.closed")
    (tmp_path / "end").touch()
    db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 5, 30)
    assert db.rows("select max(crashes) from supervisor.jobs") == [(1,)]
    runs = sum(db.effects("start").values())
    print(f">>> {runs} runs of {len(jobs)} jobs")
    wait_until(lambda: one.metric("supervisor_leases_lost_total") == runs - len(jobs), what="each second run is told")
    assert one.metric("supervisor_leases_lost_total") == 5
    again = enqueue(conn, "t.effect").id
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[again])
    db.wait_for("select count(*) from supervisor.parent", 1)
    assert one.stop() == 0
