"""A worker that runs a job again, beside its first run whose lease was lost: the second is a run like any other.

    run 1 loses its lease and goes on in its thread; the same worker claims the job again: run 2; run 1 ends

The worker must tell the runs apart: a move of the session takes run 2 along, and a drain waits for it.
"""

from collections.abc import Callable
from typing import Any

import pytest

from supervisor.core.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.proxy import Proxy
from tests.support.service import Service
from tests.support.waiting import wait_until

Start = Callable[..., Service]
FIRST_S = 5.0


def second_run_alone(db: Database, start: Start, proxy: Proxy, second_s: float, **settings: Any) -> tuple[Service, int]:
    """A worker in which run 2 of a job goes on and run 1 has just ended."""
    one = start(
        handlers=MODULES, processes=1, concurrency=4, lease_s=60, retry_base_s=0.05, retry_cap_s=0.1,
        env={"SUPERVISOR_DATABASE_URL": proxy.conninfo}, **settings,
    )  # fmt: skip
    job = enqueue(db.connect(), "t.stubborn_sync", {"seconds": FIRST_S}).id
    db.wait_for("select count(*) from effects where note = 'start'", 1)
    db.execute("update supervisor.job set payload = jsonb_build_object('seconds', %s::float8)", [second_s])
    # What reap() does to a session that was not renewed in time.
    db.execute(
        "update supervisor.session set closed_at = clock_timestamp(), closed_as = 'reaped' where closed_at is null"
    )
    db.wait_for("select count(*) from effects where note = 'start'", 2)
    db.wait_for("select count(*) from effects where note = 'done'", 1, 30)
    assert db.value("select count(distinct pid) from effects") == 1, "both in one worker"
    return one, job


@pytest.mark.timeout(120)
def test_no_third_run_begins_while_the_second_holds_its_lease(db: Database, service: Start, proxy: Proxy) -> None:
    one, job = second_run_alone(db, service, proxy, 12)
    proxy.lose_next("claim_one")
    conn = db.connect()

    def reply_is_lost():
        enqueue(conn, "t.noop", unique_key="one at a time")  # a search may find it before it is claimed by id
        return proxy.lost["claim_one"]

    wait_until(reply_is_lost, 20)
    assert db.effects("done") == {job: 1}, "the second run is still going on"
    assert one.wait_event("session.moved", 20)["gone"] == 0
    db.wait_for("select count(*) from effects where note = 'done'", 2, 30)
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert db.effects("start") == {job: 2}


@pytest.mark.timeout(120)
def test_a_drain_waits_for_the_second_run(db: Database, service: Start, proxy: Proxy) -> None:
    one, job = second_run_alone(db, service, proxy, 9, drain_timeout_s=40)
    assert one.stop(deadline_s=60) == 0
    assert db.effects("done") == {job: 2}
    assert db.statuses() == {"done": 1}
