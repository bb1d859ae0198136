"""With the default settings, pacing keeps rank and deadlines, and leaves no slot empty for jobs that mostly wait."""

import pytest

from bench.drawn import draw
from tests.support.jobs import enqueue, enqueue_all, keep_sweeps_out, wait_done
from tests.support.waiting import wait_until

HANDLERS = "bench.tools.drawn_jobs,tests.support.pacing_handlers"
RUNNING = "select count(*) from supervisor.jobs where status = 'running'"


@pytest.fixture
def start(service, open_dir):
    env = {"BENCH_NOTES": str(open_dir / "notes")}
    return lambda **settings: service(handlers=HANDLERS, processes=1, env=env, **settings)


def job(kind, computes_s, waits_s=0.0, waits=1, **options):
    payload = {"n": 0, "before_s": computes_s / waits, "wait_s": waits_s / waits, "after_s": 0.0, "waits": waits}
    return {"kind": kind, "payload": payload, **options}


def starts(db, one, count):
    """The first *count* starts in the log of a supervisor, as the id, the queue and the priority of each job."""
    one.wait_event("job.started", 100, count=count)
    jobs = {row[0]: row for row in db.rows("select id, queue, priority from supervisor.jobs")}
    return [jobs[event["job_id"]] for event in one.events("job.started")[:count]]


def ranked_seeds(count):
    workloads = ((seed, draw(seed, 1.0, 1)) for seed in range(200))
    return [seed for seed, one in workloads if len({kind.priority for kind, _ in one.jobs}) > 1][:count]


@pytest.mark.parametrize("seed", ranked_seeds(5))
def test_in_a_drawn_workload_no_job_starts_before_a_more_urgent_one(db, start, seed):
    drawn = draw(seed, 1.0, 1)
    enqueue_all(db, [{"kind": kind.name, "payload": one, "priority": kind.priority} for kind, one in drawn.jobs])
    one = start(concurrency=drawn.slots, log_level="debug")
    wait_done(db, len(drawn.jobs), 100)
    priorities = [priority for *_, priority in starts(db, one, len(drawn.jobs))]
    assert priorities == sorted(priorities)
    assert db.rows("select distinct attempts from supervisor.history") == [(1,)]


def test_bulk_jobs_do_not_take_the_slots_that_held_urgent_jobs_leave_free(db, start):
    enqueue_all(db, [job("thread-0", 0.12, 0.2, priority=-1)] * 8 + [job("thread-1", 0, 0.1, priority=1)] * 8)
    assert [priority for *_, priority in starts(db, start(log_level="debug"), 16)] == [-1] * 8 + [1] * 8


@pytest.mark.parametrize("age", ["0 s", "1 min"])
def test_an_idle_worker_starts_the_jobs_of_one_transaction_by_priority(db, start, age):
    """Each insert has its own notification, and the least urgent job is announced first."""
    one, conn = start(log_level="debug", poll_every_s=600), db.connect()
    one.wait_event("listener.listening")
    enqueue(db, "p.empty")
    wait_done(db, 1, 30)
    db.wait_for("select exists (select from supervisor.waiting)", True, 30)
    keep_sweeps_out(db)
    insert = "insert into supervisor.job (kind, priority, run_at) values ('p.empty', %s, now() - %s::interval)"
    with conn.transaction():
        for priority in (3, 2, 1):
            conn.execute(insert, [priority, age])
    assert [priority for *_, priority in starts(db, one, 4)] == [0, 1, 2, 3]


def test_a_single_slot_runs_jobs_in_order(db, start):
    order = [job("thread-0", 0)] * 20 + [job("thread-1", 0.07), job("thread-2", 0, 0.6), job("async-0", 0.07)]
    ids = enqueue_all(db, order * 4)
    keep_sweeps_out(db)
    one = start(concurrency=1, log_level="debug")
    assert [job_id for job_id, *_ in starts(db, one, len(ids))] == ids


def test_a_single_slot_keeps_the_order_if_only_a_later_job_is_announced(db, start):
    """That happens if the supervisor turns notifications on in the middle of the transaction."""
    one, conn = start(concurrency=1, log_level="debug"), db.connect()
    ids = enqueue(db, "p.empty")
    wait_done(db, 1, 30)
    db.wait_for("select exists (select from supervisor.waiting)", True, 30)
    keep_sweeps_out(db)
    with conn.transaction():
        for notify in ("off", "on"):
            conn.execute("select set_config('pg_supervisor.notify', %s, true)", [notify])
            ids += conn.execute(
                "insert into supervisor.job (kind, run_at) values ('p.empty', now()) returning id"
            ).fetchone()
    assert [job_id for job_id, *_ in starts(db, one, 3)] == ids


def test_a_queue_of_computing_jobs_keeps_its_weight(db, start):
    enqueue_all(db, [job("thread-0", 0.07, queue="critical"), job("thread-1", 0, 0.05, queue="bulk")] * 100)
    one = start(queues="critical*9,bulk", log_level="debug")
    assert [queue for _, queue, _ in starts(db, one, 50)].count("critical") >= 30


def test_jobs_do_not_expire_next_to_free_slots(db, start, open_dir):
    """At one start a second, the last of them would be too late."""
    start()
    enqueue(db, "p.spin", {"until": str(open_dir / "go")}, count=7, start_within=4)
    db.wait_for("select count(*) from supervisor.jobs where status = 'queued'", 0, 30)
    (open_dir / "go").touch()
    db.wait_for("select count(*) from supervisor.job", 0, 60)
    assert db.statuses() == {"done": 7}


@pytest.mark.parametrize("kind", ["thread-0", "async-0"])
def test_heavy_jobs_with_many_short_waits_fill_the_slots(db, start, open_dir, kind):
    start(concurrency=5)
    enqueue_all(db, [job(kind, 0.06, 1.5, waits=100)] * 15)
    wait_done(db, 15, 100)
    runs = sorted(tuple(map(float, line.split()[2:])) for line in (open_dir / "notes").read_text().splitlines())
    assert max(sum(began <= at < ended for began, ended in runs) for at, _ in runs[10:]) == 5


def test_without_pacing_one_claim_fills_the_slots(db, start, open_dir):
    enqueue(db, "p.spin", {"until": str(open_dir / "go")}, count=3)
    start(concurrency=3, pacing="off")
    wait_until(lambda: db.value(RUNNING) == 3, 30)
    assert db.rows("select count(distinct started_at), max(claims) from supervisor.job") == [(1, 1)]
    (open_dir / "go").touch()
    wait_done(db, 3, 30)
