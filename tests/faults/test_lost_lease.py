"""A run that has lost its lease changes nothing, and its handler is cancelled."""

import signal
from collections.abc import Callable

import pytest

from supervisor.core.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.freezing import freeze, thaw
from tests.support.service import Service
from tests.support.waiting import wait_until

Start = Callable[..., Service]
KEPT = 30.0  # seconds; the second service must not lose its lease on a busy machine


@pytest.mark.parametrize("kind", ["f.slow", "f.slow_sync"])
def test_a_run_that_lost_its_lease_is_stopped_and_changes_nothing(db: Database, service: Start, kind: str) -> None:
    """A is frozen until B has taken over its job. Then A goes on under a new session.

    A has no free slot, so it sends no claim. It must still notice the loss before its handler ends.
    """
    settings = {"handlers": MODULES, "processes": 1, "concurrency": 1, "prefetch": 0, "lease_s": 6, "retry_base_s": 0.1}
    first = service(**settings, name="pod-0")
    conn = db.connect()
    job = enqueue(conn, kind, {"seconds": 600}).id
    db.wait_for("select count(*) from effects where note = 'start'", 1)
    pids = freeze(first)
    db.execute("update supervisor.job set payload = '{\"seconds\": 3}'")  # for B
    second = service(**{**settings, "lease_s": KEPT}, name="pod-0")  # the same name: identity is not the name
    second.wait_event("lease.reaped", 30)
    db.wait_for("select count(*) from effects where note = 'start'", 2)
    thaw(pids)

    db.wait_for("select count(*) from effects where note = 'stopped'", 1)
    wait_until(lambda: first.metric("supervisor_leases_lost_total") == 1, what="A counts one lost lease")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", 20, [job])
    after = db.rows("select attempts, crashes, claims, locked_by from supervisor.jobs where id = %s", [job])
    assert after == [(1, 1, 2, None)], "one attempt counted, one crash for the lost lease, the result of the second run"
    ended = db.rows("select pid, note from effects where note <> 'start' order by note")
    assert ended == [(second.worker_pids()[0], "done"), (first.worker_pids()[0], "stopped")]
    assert first.metric("supervisor_leases_lost_total") == 1
    assert second.metric("supervisor_leases_lost_total") == 0

    # A works on under a new session, in the same processes.
    assert [process.pid for process in first.processes()] == pids
    assert second.stop() == 0
    again = enqueue(conn, "t.effect").id
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[again])
    assert db.value("select pid from effects where job_id = %s", [again]) in pids
    assert first.stop() == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["f.slow", "t.stubborn", "t.block", "f.fail_late"])
def test_a_result_that_comes_after_the_lease_is_dropped(db: Database, service: Start, kind: str) -> None:
    """The first run's completion or failure arrives while the second one is under way: it changes nothing."""
    settings = {"handlers": MODULES, "processes": 1, "concurrency": 2, "lease_s": 2, "retry_base_s": 0.1}
    first = service(**settings)
    conn = db.connect()
    job = enqueue(conn, kind, {"seconds": 4}).id
    db.wait_for("select count(*) from effects where note = 'start'", 1)
    pids, [worker] = freeze(first), first.worker_pids()
    second = service(**{**settings, "lease_s": KEPT})
    db.wait_for("select count(*) from effects where note = 'start'", 2)
    # Its worker first: the handler ends and has its result stored before the parent knows that time has passed.
    thaw([worker])
    db.wait_for("select count(*) > 0 from effects where note <> 'start' and pid = %s", True, params=[worker])
    thaw(pids)
    wait_until(lambda: first.metric("supervisor_leases_lost_total") == 1, what="A counts one lost lease")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", 20, [job])
    assert db.rows("select attempts, crashes, claims from supervisor.jobs where id = %s", [job]) == [(1, 1, 2)]
    assert db.value("select pid from effects where note = 'done' order by at desc limit 1") == second.worker_pids()[0]
    assert first.metric("supervisor_leases_lost_total") == 1
    assert db.value("select count(*) from supervisor.job") == 0


@pytest.mark.slow
def test_a_release_after_the_lease_changes_nothing(db: Database, service: Start) -> None:
    """A gets SIGTERM while it is frozen. All its jobs run in B, whether A had started them or not."""
    settings = {"handlers": MODULES, "processes": 1, "concurrency": 1, "lease_s": 2, "retry_base_s": 0.1}
    first = service(**settings, prefetch=4, drain_timeout_s=0.5)
    conn = db.connect()
    jobs = [enqueue(conn, "f.slow", {"seconds": 2.5}).id for _ in range(3)]
    db.wait_for("select count(*) from effects where note = 'start'", 1)
    pids = freeze(first)
    second = service(**{**settings, "lease_s": KEPT}, prefetch=0)
    second.wait_event("lease.reaped", 30)
    db.wait_for("select count(*) from effects where note = 'start'", 2)
    first.send(signal.SIGTERM)
    # The parent goes first. A worker that does not know of the stop yet would rightly claim the jobs again.
    thaw([first.parent_pid])
    first.wait_event("supervisor.stopping")
    first.get("/livez")  # its loop has turned, so the message to the worker is sent
    thaw(pids)
    first.wait_exit(10)
    db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 3, 30)
    assert db.rows("select id from supervisor.jobs where attempts <> 1") == []
    worker = second.worker_pids()[0]
    assert db.rows("select job_id from effects where note = 'done' and pid = %s order by 1", [worker]) == [
        (job,) for job in jobs
    ]
    starts = db.effects("start")
    assert sorted(starts.values()) == [1, 1, 2], "only the job that ran when A was stopped ran twice"
