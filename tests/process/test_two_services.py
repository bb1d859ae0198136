"""Two services with different handlers on one database, in the same queue: each leaves the other's jobs alone."""

import os
import signal
from collections.abc import Callable
from contextlib import closing
from datetime import datetime

import pytest

from tests.support.database import Database
from tests.support.jobs import enqueue, enqueue_all, wait_done
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
ONE, OTHER = "tests.support.handlers", "tests.process.other_handlers"


def both(service: Start, processes: int = 1, **settings: object) -> tuple[Service, Service]:
    """Both services, each of which has heard of the other."""
    one = service(handlers=ONE, processes=processes, **settings)
    other = service(handlers=OTHER, processes=processes, **settings)
    one.wait_event("kinds.foreign")
    other.wait_event("kinds.foreign")
    return one, other


def assert_claimed_again_only_for_pacing(db: Database, *services: Service) -> None:
    """A worker that meets several jobs of a kind for the first time starts one, and releases the others."""
    assert db.rows("select distinct attempts, errors from supervisor.history") == [(1, None)]
    again = db.value("select sum(claims - 1)::int from supervisor.history")
    wait_until(lambda: sum(one.metric("supervisor_released_total", reason="paced") for one in services) == again, 30)


def test_each_job_is_claimed_once_by_the_service_that_knows_it(db: Database, service: Start) -> None:
    one, other = both(service, processes=2, health_port="auto")
    kinds = ["t.noop", "o.noop"]
    for count in range(50):  # on an idle system, where either service may hear of each
        enqueue(db, kinds[count % 2])
        wait_done(db, count + 1)
    enqueue_all(db, [{"kind": kind} for kind in kinds * 1000])
    wait_done(db, 2050)
    assert db.rows("select distinct claims, errors from supervisor.history") == [(1, None)]
    assert one.metric("supervisor_unknown_kinds_total") + other.metric("supervisor_unknown_kinds_total") == 0


def test_jobs_of_the_other_service_wake_nobody(db: Database, service: Start) -> None:
    one, _ = both(service, health_port="auto", poll_every_s=3600)
    enqueue(db, "t.noop")
    wait_done(db, 1)
    wakes = {reason: one.metric("supervisor_wakes_total", reason=reason) for reason in ("notice", "due")}
    assert wakes["notice"] >= 1
    for count in range(20):
        enqueue(db, "o.noop", delay=0.2 * (count % 2))
        wait_done(db, count + 2)
    assert {reason: one.metric("supervisor_wakes_total", reason=reason) for reason in wakes} == wakes


def test_a_job_behind_many_of_the_other_service_starts(db: Database, service: Start) -> None:
    """The other service is frozen, but does not count as gone yet."""
    one, other = both(service)
    for process in other.processes():
        os.kill(process.pid, signal.SIGSTOP)
    db.execute("insert into supervisor.job (kind) select 'o.noop' from generate_series(1, 100000)")
    enqueue(db, "t.noop")
    wait_done(db, 1)
    assert db.rows("select distinct claims, unknown_since from supervisor.job") == [(0, None)]
    assert one.stop() == 0


def test_jobs_of_a_service_that_has_gone_are_unknown_until_it_is_back(db: Database, service: Start) -> None:
    one, other = both(service, lease_s=1)
    assert other.stop() == 0
    one.wait_event("kinds.foreign", count=2)
    [job] = enqueue(db, "o.noop")
    db.wait_for("select unknown_since is not null and lease is null from supervisor.job where id = %s", True, 10, [job])
    # As if it had been tried for long: the next time would be minutes away.
    db.execute("update supervisor.job set run_at = clock_timestamp() + interval '5 min' where id = %s", [job])
    service(handlers=OTHER, processes=1, lease_s=1)
    db.wait_for("select status from supervisor.jobs where id = %s", "done", 10, [job])


def test_a_starting_service_leaves_the_jobs_of_the_other_alone(db: Database, service: Start) -> None:
    """It asks before its first claim."""
    service(handlers=ONE, processes=1, concurrency=1)
    enqueue(db, "t.sleep", {"seconds": 3600})
    db.wait_for("select count(*)::int from effects", 1)
    waiting = enqueue(db, "t.noop", count=500)
    other = service(handlers=OTHER)
    enqueue(db, "o.noop")
    wait_done(db, 1)
    assert db.value("select count(*)::int from supervisor.job where id = any(%s) and claims = 0", [waiting]) >= 400
    assert db.value("select count(*)::int from supervisor.job where unknown_since is not null") == 0
    assert other.stop() == 0


def test_in_a_rolling_deploy_the_old_release_leaves_the_new_kind_alone(db: Database, service: Start) -> None:
    old = service(handlers=OTHER, health_port="auto")
    new = service(handlers=OTHER, health_port="auto", env={"OTHER_RELEASE": "next"})
    old.wait_event("kinds.foreign", kinds=["o.added"])
    enqueue_all(db, [{"kind": kind} for kind in ["o.added", "o.noop"] * 500])
    wait_done(db, 1000)
    assert_claimed_again_only_for_pacing(db, old, new)
    assert new.events("kinds.foreign") == []
    assert old.stop() == 0


def test_the_line_that_a_worker_is_ready_waits_for_its_kinds_to_be_stored(db: Database, service: Start) -> None:
    """A job that was added by name at that moment did not get the options of its handler."""
    with db.connect() as conn, conn.transaction(), closing(Service(db, handlers=ONE, processes=1)) as one:
        conn.execute("lock table supervisor.handler_version in share mode")
        one.start()
        asked = "select min(waitstart) from pg_locks where relation = 'supervisor.handler_version'::regclass"
        db.wait_for(f"select ({asked}) is not null", True, 60)
        [(asked_at,)] = db.rows(asked)
        one.wait_ready()  # it does not wait for them for ever
        [ready] = one.events("worker.ready")
    assert datetime.fromisoformat(ready["timestamp"]) > asked_at
