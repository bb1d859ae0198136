"""Rates by cost (rate_cost, job.spent): how long the next job of a key waits after each start.

Elsewhere: rates of jobs that all cost the same (test_keys_and_after_sql.py);
running services (test_rate_cost_service.py).
"""

from datetime import timedelta

import pytest

from supervisor.core.db.queries.run_ends import store_rate_costs_sync
from supervisor.core.db.statements import statement
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.gates import MINUTE, at_gate, bring_notes, gated, look
from tests.support.queue import Held, Holder, pruning

pytestmark = shares_db

RATE = ("r", 100_000, MINUTE)  # so 1,000 take 0.6 s


@pytest.fixture
def worker(db: Database) -> Holder:
    return Holder(db)


def start(worker: Holder, job: int) -> Held:
    look(worker.conn)
    [held] = worker.claim(9).jobs
    assert held.id == job
    return held


def wait_s(db: Database, worker: Holder) -> float:
    """For how long after the last start the next job waits, as the check of its gate says."""
    bring_notes(db)
    # One statement reads both times, so that a delay of this process does not count.
    [(next_s, since)] = worker.conn.execute(
        b"select next_s, extract(epoch from clock_timestamp() - greatest((select max(started_at) from supervisor.rate),"
        b" (select max(started_at) from supervisor.job)))::float8"
        b" from (" + statement("pass_gates", db.schema) + b") as checked (looked, let_in, next_s)",
        {"since": 0.0, "most": 200},
    ).fetchall()
    assert next_s is not None
    return float(next_s + since)


def spend(worker: Holder, held: Held, cost: int) -> None:
    store_rate_costs_sync(worker.conn, "supervisor", worker.session, [(held.id, held.token, cost)])


def test_the_next_start_is_delayed_by_the_cost_of_the_last(db: Database, worker: Holder) -> None:
    jobs = [gated(worker.conn, rate=RATE, cost=cost) for cost in (50_000, 1, 100_000)]
    first = start(worker, jobs[0])
    assert wait_s(db, worker) == pytest.approx(30, abs=0.5)
    worker.ack(first)
    assert wait_s(db, worker) == pytest.approx(30, abs=0.5), "it counts when the run has ended too"


@pytest.mark.parametrize(
    ("spent", "waits_s"),
    [(20_000, 12.0), (10_000, 6.0), (5_000, 3.0), (0, None), (500_000, 300.0), (2**62, 600.0)],
)
@pytest.mark.parametrize("end", ["ack", "failed"])
def test_the_actual_cost_of_a_run_counts_from_its_end(
    db: Database, worker: Holder, spent: int, waits_s: float | None, end: str
) -> None:
    first, second = (gated(worker.conn, rate=RATE, cost=10_000) for _ in range(2))
    held = start(worker, first)
    spend(worker, held, 7)
    spend(worker, held, spent)
    assert wait_s(db, worker) == pytest.approx(6, abs=0.5), "it still runs"
    if end == "ack":
        worker.ack(held)
    else:
        worker.settle([held], end, error="E", base_s=3600.0, cap_s=3600.0)
    if waits_s is None:
        db.execute("select pg_sleep(0.03)")  # a run costs 1 at least
        start(worker, second)
    else:
        assert wait_s(db, worker) == pytest.approx(waits_s, abs=0.5)


def test_debts_of_jobs_that_ran_side_by_side_add_up_and_are_paid_once(db: Database, worker: Holder) -> None:
    rate = ("r", 1_000_000, timedelta(seconds=1))
    running = []
    for _ in range(3):
        running.append(start(worker, gated(worker.conn, rate=rate, cost=1)))
        db.execute("select pg_sleep(0.03)")
    waiting = [gated(worker.conn, rate=rate, cost=1) for _ in range(2)]
    for held in running:
        spend(worker, held, 400_001)
    worker.ack(*running)
    assert wait_s(db, worker) == pytest.approx(1.2, abs=0.1)
    db.execute("select pg_sleep(1.3)")
    bring_notes(db)
    start(worker, waiting[0])
    db.execute("select pg_sleep(0.03)")
    bring_notes(db)
    start(worker, waiting[1])
    assert db.value("select count(*)::int from supervisor.rate_owed") == 0


def test_a_cost_counts_only_for_the_run_that_holds_the_job(db: Database, worker: Holder) -> None:
    first, second = gated(worker.conn, rate=RATE, cost=10_000), gated(worker.conn, rate=RATE)
    held = start(worker, first)
    store_rate_costs_sync(worker.conn, "supervisor", worker.session, [(held.id, held.token - 1, 99_000)])
    store_rate_costs_sync(worker.conn, "supervisor", worker.session + 1, [(held.id, held.token, 99_000)])
    worker.ack(held)
    assert (at_gate(db, second), db.value("select count(*)::int from supervisor.rate_owed")) == ("rate", 0)


def test_a_debt_is_forgotten_when_it_is_over(db: Database, worker: Holder) -> None:
    held = start(worker, gated(worker.conn, rate=RATE, cost=1))
    spend(worker, held, 90_000)
    worker.ack(held)
    db.execute("update supervisor.rate set until = until - interval '1 hour'")
    db.rows(pruning())
    assert db.value("select count(*)::int from supervisor.rate") == 1, "the debt counts from this start"
    db.execute("update supervisor.rate_owed set until = until - interval '1 hour'")
    for _ in range(2):
        db.rows(pruning())
    assert db.rows("select key from supervisor.rate union all select key from supervisor.rate_owed") == []


@pytest.mark.parametrize(("reason", "counts"), [("paced", False), ("isolation", False), ("result_lost", True)])
def test_a_job_that_is_passed_on_unstarted_waits_no_further_hour(db: Database, worker: Holder, reason, counts) -> None:
    first, _ = (gated(worker.conn, rate=("hourly", 1, 60 * MINUTE)) for _ in range(2))
    worker.settle(start(worker, first), "released", reason=reason)
    bring_notes(db)
    look(worker.conn)
    assert [job.id for job in worker.claim(9).jobs] == ([] if counts else [first])
