"""Handlers with `main_thread=True`: they get that thread, and all that holds for other handlers holds for them."""

import os
import signal

import pytest

from supervisor import cancel_jobs, enqueue, handler
from supervisor.errors import InvalidHandler
from tests.support.waiting import wait_until

HANDLERS = "tests.support.main_thread_handlers"


def becomes(db, job, status):
    db.wait_for("select status::text from supervisor.jobs where id = %s", status, 40, [job.id])


def begun(db, payload=None, **options):
    job = enqueue(db.connect(), "m.wait", payload, **options)
    wait_until(lambda: job.id in db.effects("began"), 30)
    return job


def test_main_thread_jobs_run_serially_with_signals_while_others_keep_their_slots(db, service):
    conn = db.connect()
    enqueue(conn, "m.long")
    jobs = [enqueue(conn, kind) for kind in ["m.alarm", "m.alarm", "m.meet"] * 3]
    running = service(handlers=HANDLERS, processes=1, concurrency=5, drain_timeout_s=0)
    for job in jobs:
        becomes(db, job, "done")
    running.stop()
    assert len(db.effects("1 MainThread")) == 6
    assert db.effects("stopped in MainThread") == {0: 1}


def test_cancels_timeouts_leases_and_the_drain_hold(db, service):
    running = service(handlers=HANDLERS, processes=1, drain_timeout_s=0.2, renew_every_s=0.5)
    conn = db.connect()
    for heeds in (True, False):
        job = begun(db, {"heeds": heeds})
        cancel_jobs(conn, [job.id], force=not heeds, grace=0)
        becomes(db, job, "cancelled")
        becomes(db, enqueue(conn, "m.wait", {"heeds": heeds}, timeout=0.2), "dead")
    assert db.value("select count(*) from supervisor.dead_letter where last_error ~ '^timeout'") == 2

    job = begun(db)
    db.execute("update supervisor.session set closed_at = now(), closed_as = 'ended' where closed_at is null")
    enqueue(conn, "m.alarm")
    wait_until(lambda: db.effects("began")[job.id] == 2, 60)  # the first run has given the thread back
    cancel_jobs(conn, [job.id])

    job = begun(db, {"heeds": False})
    running.stop()
    assert db.rows("select attempts, crashes, lease from supervisor.job where id = %s", [job.id]) == [(0, 0, None)]


def test_a_busy_worker_leaves_jobs_to_others_and_finishes_its_own_after_sigterm(db, service):
    conn = db.connect()
    long, short = enqueue(conn, "m.wait"), enqueue(conn, "m.wait", {"seconds": 1})
    running = service(handlers=HANDLERS, processes=2, drain_timeout_s=60)
    wait_until(lambda: len(db.effects("began")) == 2, 30)
    os.kill(db.value("select pid from effects where job_id = %s", [short.id]), signal.SIGTERM)
    running.wait_event("worker.draining", reason="signal")
    becomes(db, short, "done")
    assert db.effects("began") == {long.id: 1, short.id: 1}


def test_an_async_handler_cannot_request_the_main_thread():
    async def fetch() -> None: ...

    with pytest.raises(InvalidHandler, match="main_thread is for synchronous handlers"):
        handler("m.async", main_thread=True)(fetch)
