"""Urgent jobs pass a concurrency key or a rate key first."""

import random

import pytest

from supervisor import NewJob, correct_job, enqueue, enqueue_many
from supervisor.core.db.statements import statement
from tests.support.gates import look
from tests.support.jobs import wait_done
from tests.support.queue import Holder
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

ONE_AT_A_TIME = {"concurrency_key": "mail", "concurrency_limit": 1}
RATED = {"rate_key": "mail", "rate_limit": 50, "rate_period": 1}
each_key = pytest.mark.parametrize(
    "key", [ONE_AT_A_TIME, RATED, ONE_AT_A_TIME | RATED], ids=["concurrency", "rate", "both"]
)
ROWS_READ = """
select sum(pg_stat_get_xact_tuples_returned(oid))::int from pg_class where relnamespace = 'supervisor'::regnamespace
"""


def add(worker, count=1, **options):
    return [one.id for one in enqueue_many(worker.conn, [NewJob("k", **options)] * count)]


def run(db, worker, count):
    """Return the ids of the next jobs that their keys admit."""

    def claim():
        look(worker.conn)
        for (job_id,) in db.rows("select id from supervisor.job where run_at <= now() order by priority, id limit 1"):
            db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
            return job_id
        return None

    return [wait_until(claim) for _ in range(count)]


@each_key
@pytest.mark.parametrize("seed", range(10 if FULL else 2))
def test_due_jobs_pass_by_priority_and_then_by_age(db, key, seed):
    worker, rng, due = Holder(db), random.Random(seed), []
    for _ in range(20):
        priority, later = rng.choice([-100, -5, 0, 0, 7, 100]), rng.choice([None, None, None, 3600])
        [job_id] = add(
            worker, priority=priority, in_=later, queue=rng.choice("ab"), fair_key=rng.choice([None, "f"]), **key
        )
        due += [] if later else [(priority, job_id)]
    assert run(db, worker, len(due)) == [job_id for _, job_id in sorted(due)]


def test_a_limit_with_room_for_several_priorities_is_filled_exactly(db):
    worker, key = Holder(db), {"concurrency_key": "c", "concurrency_limit": 5, "fair_key": "f"}
    low, usual, high = (add(worker, 2, priority=priority, **key) for priority in (1, 0, -1))
    look(worker.conn)
    assert {one for (one,) in db.rows("select job_id from supervisor.gated where gate is null")} == {
        *high,
        *usual,
        low[0],
    }


def test_tenants_alternate_within_a_priority(db):
    worker = Holder(db)
    add(worker, 5, fair_key="a", **ONE_AT_A_TIME)
    a, b = (add(worker, 2, priority=-1, fair_key=tenant, **ONE_AT_A_TIME) for tenant in "ab")
    assert run(db, worker, 4) == [a[0], b[0], a[1], b[1]]


def test_an_ordering_key_keeps_its_order(db):
    worker = Holder(db)
    ids = [add(worker, priority=-n, ordering_key="o", **ONE_AT_A_TIME)[0] for n in range(4)]
    assert run(db, worker, 4) == ids


def test_an_edited_or_replaced_priority_applies(db):
    worker = Holder(db)
    first, edited = add(worker, 2, **ONE_AT_A_TIME)
    [replaced] = add(worker, unique_key="u", **ONE_AT_A_TIME)
    correct_job(worker.conn, edited, priority=-1)
    enqueue(worker.conn, "k", unique_key="u", on_conflict="replace", priority=-2, **ONE_AT_A_TIME)
    assert run(db, worker, 3) == [replaced, edited, first]


@pytest.mark.parametrize(("ageing_s", "expected"), [(300, range(60, 140)), (7200, [0]), (0, [0])])
def test_one_check_in_ten_prefers_a_job_that_has_aged(db, ageing_s, expected):
    worker = Holder(db)
    worker.conn.execute(statement("declare_key_ageing", db.schema), {"seconds": ageing_s})
    [old], _ = add(worker, **ONE_AT_A_TIME), add(worker, priority=-1, **ONE_AT_A_TIME)
    db.execute("update supervisor.gated set due_at = '2020-01-01 00:00+00'")
    checks = """select count(*) from generate_series(1, 1000) s,
        supervisor.in_line(3, '{mail}', '{1}', timestamptz '2020-01-01 01:00+00' + s * interval '1 s')
        where job_id = %s"""
    assert db.value(checks, [old]) in expected


@pytest.mark.parametrize("key", [ONE_AT_A_TIME, RATED], ids=["concurrency", "rate"])
@pytest.mark.parametrize(("usual", "urgent"), [(0, -50), (10, 0)])
def test_admitting_an_urgent_job_does_not_read_the_backlog(db, key, usual, urgent):
    worker = Holder(db)
    add(worker, 100_000 if FULL else 3000, priority=usual, **key)
    [job_id] = add(worker, priority=urgent, **key)
    with db.connect(autocommit=False) as conn:
        look(conn)
        [(read,)] = conn.execute(ROWS_READ)
    assert db.rows("select job_id from supervisor.gated where gate is null") == [(job_id,)]
    assert 0 < read < 100


def test_a_supervisor_follows_priorities_and_stores_its_ageing_time(db, service, open_dir):
    conn, payload = db.connect(), {"file": str(open_dir / "go")}
    ids = [enqueue(conn, "t.wait", payload, priority=-n, **ONE_AT_A_TIME).id for n in range(4)]
    service(processes=1, ageing_s=900)
    (open_dir / "go").touch()
    wait_done(db, 4)
    assert db.value("select array_agg(id order by finished_at) from supervisor.history") == ids[::-1]
    assert db.value("select extract(epoch from ageing)::int from supervisor.key_priority") == 900
