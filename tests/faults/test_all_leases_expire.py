"""No supervisor could renew for longer than a lease: all were suspended, or the database was away. No job is charged
for that, whichever supervisor is back first. Where only one is cut off, its jobs stop before they run elsewhere."""

import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from supervisor.core.client.enqueueing import enqueue
from tests.support import proc
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.proxy import Proxy
from tests.support.service import Service

Start = Callable[..., Service]

STARTED = "select count(*) from effects where note = 'start'"
OVERDUE = "select count(*) from supervisor.session where closed_at is null and expires_at < clock_timestamp()"


@pytest.mark.slow
@pytest.mark.timeout(120)
@pytest.mark.parametrize("supervisors", [1, 3])
def test_pauses_longer_than_the_lease_cost_no_job_a_crash(db: Database, service: Start, supervisors: int) -> None:
    """A machine is suspended three times, with all its processes. Its reaper must not charge the healthy jobs."""
    settings: dict[str, Any] = {"handlers": MODULES, "processes": 1, "concurrency": 2, "prefetch": 0, "lease_s": 2.0}
    services = [service(**settings) for _ in range(supervisors)]
    conn = db.connect()
    jobs = [enqueue(conn, "f.slow", {"seconds": 12.0}).id for _ in range(2 * supervisors)]
    db.wait_for(STARTED, len(jobs))
    for _ in range(3):
        stopped = [process.pid for one in services for process in one.processes()]
        for pid in stopped:
            proc.kill(pid, signal.SIGSTOP)
        db.wait_for(OVERDUE, supervisors, 10)
        # A gap of up to two seconds counts as a restart, not as a standstill, and these leases are no longer than that.
        db.wait_for("select looked_at < clock_timestamp() - interval '2.2 s' from supervisor.look", True)
        for pid in stopped:
            proc.kill(pid, signal.SIGCONT)
        db.wait_for(OVERDUE, 0)
        time.sleep(1)  # at least one tick of a reaper
    db.wait_for("select count(*) from supervisor.history", len(jobs), 30)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    assert db.effects("start") == dict.fromkeys(jobs, 1)
    for one in services:
        assert one.events("lease.reaped") == []
        assert one.stop() == 0


@pytest.mark.slow
@pytest.mark.timeout(120)
@pytest.mark.parametrize("other", ["was there", "is new"])
def test_an_outage_longer_than_the_lease_charges_no_job_in_any_reconnect_order(
    db: Database, service: Start, proxy: Proxy, other: str, tmp_path: Path
) -> None:
    """The one that looks first may have been started during the outage, and know nothing of it."""
    lease_s = 10.0
    settings: dict[str, Any] = {
        "handlers": MODULES, "concurrency": 2, "lease_s": lease_s, "statement_timeout_s": 2, "connect_timeout_s": 2,
        "retry_base_s": 0.05,
    }  # fmt: skip
    with Proxy(db.conninfo) as others:
        service(**settings, processes=2, database_url=proxy.conninfo)
        conn = db.connect()
        jobs = [enqueue(conn, "f.slow", {"seconds": 60.0}).id for _ in range(4)]
        db.wait_for(STARTED, len(jobs))
        poller = Service(db, **settings, processes=1, run_dir=tmp_path / "other", database_url=others.conninfo)
        if other == "was there":
            poller.start()
            poller.wait_ready()
        down = db.value("select clock_timestamp()")
        proxy.freeze()
        others.freeze()
        if other == "is new":
            poller.start()
        try:
            db.wait_for(f"{OVERDUE} and opened_at < %s", 2 + (other == "was there"), 3 * lease_s, [down])
            others.thaw()
            db.wait_for(
                "select looked_at > %s from supervisor.look", True, params=[db.value("select clock_timestamp()")]
            )
            time.sleep(2)
            proxy.thaw()
            db.wait_for(f"{OVERDUE} and opened_at < %s", 0, 30, [down])
            db.wait_for("select count(*) from supervisor.jobs where status = 'running'", len(jobs), 20)
            assert db.rows("select id from supervisor.jobs where crashes <> 0") == []
        finally:
            poller.close()


@pytest.mark.timeout(120)
@pytest.mark.parametrize("how", ["silent", "refused"])
def test_running_jobs_are_stopped_before_their_lease_expires(
    db: Database, service: Start, proxy: Proxy, how: str
) -> None:
    """A connection to the same machine is refused without a turn of the event loop. Fencing must still happen."""
    lease_s = 10.0
    settings: dict[str, Any] = {
        "handlers": MODULES, "processes": 1, "concurrency": 2, "lease_s": lease_s, "retry_base_s": 0.1
    }  # fmt: skip
    first = service(**settings, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    job = enqueue(db.connect(), "f.slow", {"seconds": 600}).id
    db.wait_for(STARTED, 1)
    second = service(**settings)
    if how == "silent":
        proxy.freeze()
    else:
        proxy.close()  # the port is closed now
    db.wait_for(STARTED, 2, 4 * lease_s)
    notes = [row[0] for row in db.rows("select note from effects where job_id = %s order by at", [job])]
    assert notes == ["start", "stopped", "start"], "the first run had ended before the second began"
    assert len(first.events("lease.fencing")) == 1
    first.send(signal.SIGKILL)
    second.send(signal.SIGKILL)


@pytest.mark.slow
def test_jobs_that_an_outage_cuts_get_advice_on_the_lease(db: Database, service: Start, proxy: Proxy) -> None:
    one = service(processes=1, lease_s=20.0, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    enqueue(db.connect(), "t.stubborn_sync", {"seconds": 600})
    db.wait_for(STARTED, 1)
    proxy.close()
    assert "SUPERVISOR_LEASE_S" in one.wait_event("drain.cut", 60)["remedy"]
    one.send(signal.SIGKILL)
