"""Running services end jobs at their deadlines, and each failure has one `when_dead` job, whatever is killed."""

import os
import random
import signal
import time
from contextlib import suppress

import psycopg
import pytest

from supervisor import cancel_jobs, enqueue, get_job
from tests.support.jobs import job
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HANDLERS = "tests.faults.ending_handlers"
WAYS = {  # by the reason: the act, and the options
    None: ("is done", {}),
    "attempts": ("fails", {}),
    "cancel": ("gives up", {}),
    "crashes": ("segfaults", {"max_crashes": 1}),
    "signal": ("misses a signal", {}),
    "payload": (5, {}),
    "operator": ("waits", {}),
    "expired": ("is done", {"queue": "paused", "start_within": 0.3}),
    "deadline": ("hangs", {"finish_within": 1}),
    "parent": ("is done", {"after_failed": "cancel"}),
}


@pytest.fixture(autouse=True)
def followed(db):
    db.execute(
        "create table followed (id bigint, reason text, steps int, unfinished text[]); grant all on followed to public"
    )


def test_a_deadline_stops_a_job_that_runs_waits_or_ignores_it(db, service):
    conn = db.connect()
    late = enqueue(conn, "end.deaf", finish_within=0.001).id
    db.execute("delete from supervisor.gate_note")  # only a worker can find it
    running = service(handlers=HANDLERS, processes=1)
    ids = [enqueue(conn, "end.work", {"act": act}, finish_within=3).id for act in ("hangs", "waits")]
    db.wait_for("select count(*) from followed", 3, 60)
    assert running.wait_event("job.dead", job_id=late)["reason"] == "deadline"
    wait_until(lambda: running.metric("supervisor_jobs_total", outcome="dead") == 3, 20, "each is counted once")
    ids.append(enqueue(conn, "end.deaf", finish_within=3).id)
    db.wait_for("select count(*) from followed", 4, 60)
    assert db.rows("select id, reason from followed order by id") == [(one, "deadline") for one in (late, *ids)]
    assert {(job(db, one)["status"], job(db, one)["last_error"][:9]) for one in ids} == {("dead", "deadline:")}
    assert db.rows("select job_id from effects") == [(ids[-1],)]
    assert get_job(conn, ids[0]).reason == "deadline"


@pytest.mark.parametrize("handlers", [HANDLERS, "tests.faults.slow_ending_handlers"], ids=["plain", "slow ends"])
def test_a_batch_is_killed_for_a_deadline_only_when_none_of_its_jobs_has_time_left(db, service, handlers):
    conn = db.connect()
    goes_on, deaf = ([enqueue(conn, kind).id for _ in range(2)] for kind in ("end.batch", "end.deaf_batch"))
    running = service(handlers=handlers, processes=1, concurrency=10)
    db.wait_for("select count(*) from effects where note = 'call 2'", 2, 30)

    def miss_deadline(*ids):
        conn.execute("update supervisor.job set finish_within = '1 ms' where id = any (%s)", [list(ids)])
        conn.execute("select supervisor.limit_finish(%s::bigint[])", [list(ids)])

    miss_deadline(goes_on[0], deaf[0])
    db.wait_for("select count(*) from supervisor.job", 2, 30)
    assert [get_job(conn, one).status for one in goes_on] == ["dead", "done"]
    assert running.events("job.killed") == []
    miss_deadline(deaf[1])
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert [get_job(conn, one).reason for one in deaf] == ["deadline"] * 2
    assert db.value("select count(*) from effects") == 2


def test_a_failure_handler_learns_of_the_step_that_a_crash_or_a_cancel_has_cut_off(db, service):
    conn = db.connect()
    service(handlers=HANDLERS, processes=1)
    enqueue(conn, "end.work", {"act": "segfaults"}, max_crashes=1)
    db.wait_for("select count(*) from followed", 1, 60)
    hangs = enqueue(conn, "end.work", {"act": "hangs"}).id
    db.wait_for(f"select count(*) from supervisor.step where job_id = {hangs} and name = 'charge'", 1, 30)
    cancel_jobs(conn, hangs)
    db.wait_for("select count(*) from followed", 2, 60)
    assert db.rows("select steps, unfinished from followed") == [(1, ["charge"])] * 2


def test_jobs_that_end_while_the_first_service_starts_have_their_failure_handlers(db, service):
    conn = db.connect()
    cancel_jobs(conn, enqueue(conn, "end.deaf").id)  # before any start
    late = [enqueue(conn, "end.deaf", **{name: 0.001}).id for name in ("start_within", "finish_within")]
    db.execute("update supervisor.gate_note set at = now()")
    for _ in range(2):
        running = service(handlers=HANDLERS, processes=1)
        db.wait_for("select count(*) from followed", 2, 30)
        running.stop()
    assert db.rows("select id, reason from followed order by id") == [(late[0], "expired"), (late[1], "deadline")]
    assert db.value("select count(*) from supervisor.jobs where kind = 'end.note'") == 2


@pytest.mark.parametrize("blocks", [False, True])
def test_a_step_that_ignores_its_timeout_costs_its_worker_and_one_attempt(db, service, blocks):
    running = service(handlers=HANDLERS, processes=1)
    job_id = enqueue(db.connect(), "end.deaf_step", {"blocks": blocks}).id
    wait_until(lambda: job(db, job_id)["status"] == "done", 60, "the job is done")
    assert [one["job_id"] for one in running.events("job.killed")] == [job_id]
    assert db.rows("select note from effects") == [("charge",)] * 2


def test_the_timeout_of_a_transaction_ends_a_wait_for_a_lock_and_kills_only_a_block_that_ignores_it(db, service):
    running = service(handlers=HANDLERS, processes=1)
    with db.connect() as conn:
        conn.execute("select pg_advisory_lock(7)")
        for kind in ("end.locked", "end.locked_plainly"):
            enqueue(conn, kind)
        db.wait_for("select count(*) from supervisor.dead_letter where last_error like '%%StepTimeout%%'", 2, 60)
        assert db.value("select count(*) from pg_locks where objid = 7 and not granted") == 0
        deaf = enqueue(conn, "end.deaf_transaction").id
    wait_until(lambda: job(db, deaf)["status"] == "dead", 60, "the job is dead")
    assert [one["job_id"] for one in running.events("job.killed")] == [deaf]


@pytest.mark.timeout(1800 if FULL else 240)
def test_each_failure_or_cancellation_has_one_failure_handler_despite_kills(db, server, service):
    rng, rounds = random.Random(1), 60 if FULL else 3
    db.rows("select supervisor.pause_queue('paused')")
    running = service(handlers=HANDLERS, lease_s=2, renew_every_s=0.5)
    db.wait_for("select count(*) from supervisor.follow_up", 2, 30)
    ids = {}
    for turn in range(rounds):
        with db.connect() as conn:
            for reason, (act, options) in WAYS.items():
                for _ in range(1 if reason == "crashes" else 4):
                    after = {"after": [max(one for one in ids if ids[one] == "cancel")]} if reason == "parent" else {}
                    ids[enqueue(conn, "end.work", {"act": act}, **options, **after).id] = reason
            time.sleep(rng.uniform(0, 0.3))
            cancel_jobs(conn, [one for one in ids if ids[one] == "operator"])
        time.sleep(rng.uniform(0, 0.1))
        if turn % 3 == 0:
            for pid in running.worker_pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        elif turn % 3 == 1:
            running.kill()
            running = service(handlers=HANDLERS, lease_s=2, renew_every_s=0.5)
        else:
            server.restart("immediate")

    def all_ended():
        with suppress(psycopg.OperationalError):
            return db.value("select count(*) from supervisor.job") == 0

    wait_until(all_ended, 1500 if FULL else 180, "all jobs have ended")
    ends = dict(db.rows("select id, reason from supervisor.jobs where kind = 'end.work'"))
    assert ends == ids
    assert db.rows("select id, reason from followed order by id") == [one for one in sorted(ids.items()) if one[1]]
    assert db.value("select count(*) from supervisor.jobs where kind = 'end.note'") == sum(map(bool, ids.values()))
    assert db.rows("select distinct steps from followed where reason in ('attempts', 'crashes', 'signal')") == [(1,)]
