"""The limit of a key can be changed for the jobs that are already stored."""

from datetime import timedelta

import pytest

from supervisor.errors import InvalidJob
from supervisor.limits import set_key_limit
from tests.doctor.conftest import run_command
from tests.support.gates import gated, let_in, look
from tests.support.jobs import wait_done
from tests.support.sizes import FULL

BACKLOG = """
select count(*) from supervisor.enqueue_many((
    select jsonb_agg('{"kind": "t.noop", "rate_key": "shop", "rate_limit": 1, "rate_period": 86400}'::jsonb)
      from generate_series(1, %s::int)))"""


def test_a_higher_limit_admits_jobs_and_a_lower_one_takes_none_back(db):
    conn = db.connect()
    ids = [gated(conn, concurrency=("shop", 1)) for _ in range(5)]
    other, _ = (gated(conn, concurrency=("other", 1)) for _ in range(2))
    look(conn)
    assert set_key_limit(conn, "shop", concurrency_limit=3, dry_run=True) == (5, 5, 0)
    for limit in (3, 1):
        assert set_key_limit(conn, "shop", concurrency_limit=limit) == (5, 5, 0)
        look(conn)
        assert let_in(db) == [*ids[:3], other]


def test_locked_jobs_are_reported_and_cancelled_or_costly_ones_get_the_rate(db):
    conn, minute = db.connect(), timedelta(minutes=1)
    locked, cancelled, _ = (gated(conn, rate=("shop", 100, minute), cost=cost) for cost in (None, 1, 30))
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[cancelled]])
    with db.connect(autocommit=False) as holder:
        holder.execute("select from supervisor.job where id = %s for update", [locked])
        assert set_key_limit(conn, "shop", rate_limit=10, rate_period=minute) == (3, 2, 1)
    assert set_key_limit(conn, "shop", rate_limit=10, rate_period=minute) == (3, 1, 0)
    rates = db.rows("select rate_limit, rate_period from supervisor.gated order by job_id")
    assert rates == [(10, minute), (10, minute), (30, 3 * minute)]


@pytest.mark.timeout(900 if FULL else 120)
def test_no_transaction_changes_more_than_a_batch(db):
    jobs = 300_000 if FULL else 2500
    for _ in range(jobs // 2500):
        db.execute(BACKLOG, [2500])
    assert set_key_limit(db.connect(), "shop", rate_limit=5, rate_period=1) == (jobs, jobs, 0)
    assert db.value("select max(count(*)) over () from supervisor.gated group by xmin::text limit 1") == 1000


def test_the_command_frees_a_backlog_under_a_running_supervisor(db, service):
    db.execute(BACKLOG, [200])
    service(processes=1)
    wait_done(db, 1)
    done = run_command("supervisor limits set shop --rate 1000/s", db.conninfo)
    assert "199 of 199 jobs" in done.stdout, done.stderr
    db.wait_for("select count(*) from supervisor.history", 200, 60)


@pytest.mark.parametrize(
    "limits",
    [
        {},
        {"concurrency_limit": 0},
        {"rate_limit": 1},
        {"rate_limit": 1, "rate_period": 0.5},
        {"concurrency_limit": 1, "rate_period": 1},
    ],
)
def test_an_invalid_limit_is_refused(limits):
    with pytest.raises(InvalidJob):
        set_key_limit(None, "shop", **limits)
