"""Statements whose answers never arrive: they may have been carried out, and the service must find out."""

import random
import time
from collections.abc import Callable
from typing import Any

import pytest

from supervisor.core.client.enqueueing import enqueue, enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.support import proc
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.proxy import Proxy, function_called
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

LOST = 100 if FULL else 24
STATEMENTS = ("open_session", "move_session", "work", "settle", "finish_job")
Start = Callable[..., Service]


def through(proxy: Proxy, **settings: Any) -> dict[str, Any]:
    """The settings of a service that reaches its database through *proxy*."""
    return {
        "handlers": MODULES,
        "env": {"SUPERVISOR_DATABASE_URL": proxy.conninfo},
        "lease_s": 30,
        **settings,
    }


@pytest.mark.timeout(180)
def test_lost_answers_cost_no_job_and_no_second_run(db: Database, service: Start, proxy: Proxy) -> None:
    """Answers to claims, results, commits, and openings and moves of sessions are lost.

    No lease expires, so no job runs twice or is charged, and the service reports no lost lease.
    """
    rng = random.Random(20)

    def rule(sql: str) -> str | None:
        called = function_called(sql) or sql.lower()
        missing = [what for what in STATEMENTS if not proxy.lost[what]]
        if called in missing:
            return called
        if sum(proxy.lost.values()) >= LOST - len(missing):
            return None
        if called == "open_session":
            return called if proxy.lost[called] < 4 else None
        if called == "move_session":
            return called if rng.random() < 0.5 else None
        if called == "settle":
            return called if rng.random() < 0.3 else None
        return called if called in ("work", "finish_job") and rng.random() < 0.15 else None

    proxy.lose(rule)
    one = service(**through(proxy, processes=2, concurrency=5, retry_base_s=0.05))
    conn = db.connect()
    kinds: dict[int, str] = {}
    began = time.monotonic()
    while sum(proxy.lost.values()) < LOST and time.monotonic() - began < 100:
        batch = [NewJob("t.effect"), NewJob("t.effect_sync"), NewJob("t.fail", {"times": 1}), NewJob("f.transaction")]
        added = enqueue_many(conn, batch)
        kinds |= {job.id: job_.kind for job, job_ in zip(added, batch, strict=True)}
        db.wait_for("select count(*) < 60 from supervisor.job", True, 30)
    assert sum(proxy.lost.values()) == LOST, proxy.lost
    assert all(proxy.lost[what] for what in STATEMENTS), proxy.lost

    db.wait_for("select count(*) from supervisor.job", 0, 30)
    print(f">>> {len(kinds)} jobs, lost {dict(proxy.lost)}")
    assert db.statuses() == {"done": len(kinds)}
    wrong = db.rows(
        "select id, kind, attempts, crashes from supervisor.jobs"
        " where crashes > 0 or kind <> 'f.transaction' and attempts <> case when kind = 't.fail' then 2 else 1 end"
    )  # a handler whose own transaction broke before the commit has failed, and is retried
    assert wrong == []
    ran = db.effects("done") | db.effects("written")
    assert ran == dict.fromkeys(kinds, 1)
    assert one.metric("supervisor_leases_lost_total") == 0
    assert one.events("lease.lost") == []
    assert db.value("select count(*) from supervisor.session where closed_at is null") == 2
    assert db.value("select count(*) from supervisor.session where closed_as = 'reaped'") == 0
    assert one.stop() == 0


def test_jobs_of_a_lost_claim_are_back_within_seconds_untouched(db: Database, service: Start, proxy: Proxy) -> None:
    """Only the database knows of the claim. The worker moves to a new session, and the jobs are queued again."""
    one = service(**through(proxy, processes=1, concurrency=4))
    conn = db.connect()
    for _ in range(5):
        before = proxy.lost["work"]
        proxy.lose_next("work")
        jobs = [added.id for added in enqueue_many(conn, [NewJob("t.effect")] * 3)]
        wait_until(lambda seen=before: proxy.lost["work"] > seen, what="a claim's answer is lost")  # type: ignore[misc]
        done = "select count(*) from supervisor.jobs where status = 'done' and id = any(%s)"
        db.wait_for(done, 3, within(6, busy_s=20), [jobs])  # sooner than the lease
    assert db.rows("select distinct attempts, crashes from supervisor.jobs") == [(1, 0)]
    assert one.metric("supervisor_leases_lost_total") == 0


def test_jobs_of_a_lost_claim_come_back_while_every_slot_is_busy(db: Database, service: Start, proxy: Proxy) -> None:
    """The worker must release them without waiting for a running job to end."""
    service(**through(proxy, processes=1, concurrency=1, prefetch=1))
    conn = db.connect()
    long = enqueue(conn, "t.sleep", {"seconds": 60}).id
    db.wait_for("select count(*) from effects where job_id = %s", 1, params=[long])
    proxy.lose_next("work")
    other = enqueue(conn, "t.effect").id
    wait_until(lambda: proxy.lost["work"], what="a claim's answer is lost")
    service(processes=1, handlers=MODULES)
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[other])
    assert db.rows("select attempts, crashes from supervisor.jobs where id = %s", [other]) == [(1, 0)]
    assert db.value("select status from supervisor.jobs where id = %s", [long]) == "running"


def test_a_half_open_connection_costs_no_lease(db: Database, service: Start, proxy: Proxy) -> None:
    """Open connections get no more answers, but new ones work. Leases are renewed in time.

    The lease would expire if the driver waited for the server to cancel the unanswered renewal.
    """
    one = service(**through(proxy, processes=2, concurrency=2, lease_s=12, statement_timeout_s=2))
    conn = db.connect()
    jobs = [enqueue(conn, "t.sleep", {"seconds": 16}).id for _ in range(3)]
    db.wait_for("select count(*) from effects", 3)
    assert proxy.strand() >= 4
    db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 3, 45)
    assert db.effects("done") == dict.fromkeys(jobs, 1)
    assert db.effects("start") == dict.fromkeys(jobs, 1)
    assert one.metric("supervisor_leases_lost_total") == 0
    assert one.events("lease.fencing") == []
    wait_until(lambda: one.metric("supervisor_listening") == 1, 20, "it listens again")


def test_a_stored_result_of_a_dead_and_reaped_worker_is_no_lost_lease(db, service, proxy):
    one = service(**through(proxy, processes=1, concurrency=2))
    [worker] = one.wait_workers(1)
    conn = db.connect()
    unfinished = enqueue(conn, "t.sleep", {"seconds": 60}).id
    db.wait_for("select count(*) from effects where job_id = %s", 1, params=[unfinished])
    db.execute(
        "create function hold() returns trigger language plpgsql as"
        " $$begin perform pg_advisory_xact_lock(7); return null; end$$;"
        "create trigger hold after delete on supervisor.job for each row execute function hold()"
    )
    conn.execute("select pg_advisory_lock(7)")
    stored = enqueue(conn, "t.effect").id
    held = "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'"
    db.wait_for(held, 1)
    proxy.freeze()
    conn.execute("select pg_advisory_unlock(7)")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[stored])
    db.execute("update supervisor.session set closed_at = now(), closed_as = 'reaped'")
    proc.kill(worker)
    service(processes=1, retry_base_s=0.05)
    db.wait_for("select count(*) from effects where job_id = %s", 2, 20, [unfinished])
    proxy.thaw()

    one.wait_event("worker.recovered", 30, jobs=2)
    assert one.metric("supervisor_leases_lost_total") == 1
    assert one.metric("supervisor_jobs_total", kind="t.effect", outcome="done") == 1
