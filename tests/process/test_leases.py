"""Leases: a busy handler keeps its lease, and no supervisor takes the jobs of a living worker."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.service import Service
from tests.support.sizes import FULL

Start = Callable[..., Service]
LEASE_S = 1.0 if FULL else 4.0  # a renewal that takes a third of the lease interrupts the jobs


@pytest.mark.parametrize("kind", ["t.block", "t.gil"])
def test_a_handler_that_blocks_everything_keeps_its_lease_and_its_neighbours(
    kind: str, db: Database, service: Start
) -> None:
    """It computes for 4 leases without a break, on the loop or holding the interpreter; another supervisor
    would take what lapses. One run each, and a warning that names the kind."""
    [busy] = enqueue(db, kind, {"seconds": 4 * LEASE_S}, priority=-1)
    waiting = enqueue(db, "t.effect", count=8)
    one = service(processes=1, concurrency=1, prefetch=10, lease_s=LEASE_S)
    db.wait_for("select count(*)::int from effects where note = 'start'", 1)
    held = db.value("select count(*)::int from supervisor.jobs where claims > 0")
    assert held > 1, "no neighbour was claimed with it: nothing to see here"
    other = service(processes=1, lease_s=LEASE_S)
    wait_done(db, 9, 60)

    assert db.effects("start") == {busy: 1}
    assert db.effects("done") == dict.fromkeys([busy, *waiting], 1)
    assert db.rows("select id, attempts, crashes from supervisor.history where attempts <> 1 or crashes <> 0") == []
    warning = one.wait_event("worker.blocked")
    assert kind in warning["kinds"]
    assert busy in warning["job_ids"]
    assert one.events("lease.lost") == []
    assert other.events("lease.reaped") == []
    assert (one.stop(), other.stop()) == (exit_codes.OK, exit_codes.OK)


@pytest.mark.timeout(120)
def test_supervisors_that_come_and_go_take_nothing_from_a_living_one(
    db: Database, service: Start, tmp_path: Path
) -> None:
    """Service A runs jobs that last several leases. Other services start, stop and crash. Each job runs once."""
    jobs, seconds, others = (50, 20.0, 3) if FULL else (20, 6.0, 2)
    end = tmp_path / "end"
    ids = enqueue(db, "t.wait", {"file": str(end), "least_s": seconds}, count=jobs)
    options = {"processes": 1, "lease_s": 1.5 * LEASE_S}
    first = service(processes=2, concurrency=jobs // 2, prefetch=0, lease_s=1.5 * LEASE_S)
    db.wait_for("select count(*)::int from effects where note = 'start'", jobs)
    came = []
    for number in range(others):
        one = service(**options)
        if number % 2:
            one.kill()
        else:
            assert one.stop() == exit_codes.OK
        came.append(service(**options))
        assert db.statuses() == {"running": jobs}, "A still runs them all"
    # The last service must have had the chance to reap, for two whole leases.
    since = db.value("select clock_timestamp()")
    db.wait_for("select looked_at > %s + %s * interval '1 s' from supervisor.look", True, 40, [since, 3 * LEASE_S])
    end.touch()
    wait_done(db, jobs, 40)
    assert db.effects("start") == dict.fromkeys(ids, 1)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    for one in (first, *came):
        assert one.stop() == exit_codes.OK


def test_a_stopped_parent_loses_its_leases_and_goes_on_afterwards(db: Database, service: Start) -> None:
    """Its leases are not renewed, so another supervisor runs the jobs. When the parent goes on, the first runs
    change nothing, and its workers take new jobs."""
    ids = enqueue(db, "t.sleep", {"seconds": 600}, count=4)
    first = service(processes=1, concurrency=4, lease_s=LEASE_S)
    db.wait_for("select count(*)::int from effects where note = 'start'", 4)
    db.execute("update supervisor.job set payload = '{\"seconds\": 0}'")
    os.kill(first.parent_pid, signal.SIGSTOP)
    expires = db.value("select expires_at from supervisor.session")
    second = service(processes=1, concurrency=4, retry_base_s=0.01)
    # A parent that is stopped during a sweep keeps the sweeper's lock, until the server ends its session after 10 s.
    db.wait_for("select count(*)::int from effects where note = 'start'", 8, 40)
    again = db.value("select min(at) from effects where pid = %s", second.worker_pids())
    assert again > expires, "two runs overlapped inside the lease"
    wait_done(db, 4)
    assert db.rows("select id, attempts, crashes from supervisor.history order by id") == [(x, 1, 1) for x in ids]
    os.kill(first.parent_pid, signal.SIGCONT)
    first.wait_event("session.closed")

    assert second.stop() == exit_codes.OK
    enqueue(db, "t.effect", count=10)
    wait_done(db, 14)
    assert first.stop() == exit_codes.OK
    assert db.statuses() == {"done": 14}
