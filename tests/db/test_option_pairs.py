"""Options in pairs: each keeps its meaning beside another one.

Elsewhere: random combinations in running services (tests/mixer).
"""

from datetime import timedelta
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_many, retry_jobs
from supervisor.needs import close_need
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.gates import at_gate, bring_notes, look
from tests.support.queue import Holder

pytestmark = shares_db

SHARED: dict[str, dict[str, Any]] = {
    "concurrency": {"concurrency_key": "api", "concurrency_limit": 1},
    "rate": {"rate_key": "api", "rate_limit": 1, "rate_period": 3600},
    "both": {"concurrency_key": "{tenant}", "concurrency_limit": 50, "rate_key": "api", "rate_limit": 1,
             "rate_period": 3600},
}  # fmt: skip
each_gate = pytest.mark.parametrize("shared", SHARED.values(), ids=SHARED)


@pytest.fixture
def worker(db: Database) -> Holder:
    return Holder(db)


def add(worker: Holder, tenant: str, count: int, **options: Any) -> None:
    job = NewJob("k", {"tenant": tenant}, **{"fair_key": "{tenant}", **options})
    enqueue_many(worker.conn, [job] * count)


def starts(db: Database, worker: Holder, count: int) -> str:
    """The tenants of the next jobs that pass their gates, as if each came when the rate allows it."""
    found = ""
    for _ in range(count):
        db.execute("delete from supervisor.rate")
        for _ in SHARED:
            bring_notes(db)
            look(worker.conn, 5000)
        [job] = worker.claim(1).jobs
        found += db.value("select payload ->> 'tenant' from supervisor.job where id = %s", [job.id])
        worker.ack(job)
    return found


@each_gate
def test_a_small_tenant_does_not_wait_for_an_import_at_a_shared_gate(
    db: Database, worker: Holder, shared: dict[str, Any]
) -> None:
    add(worker, "a", 1200, **shared)
    assert starts(db, worker, 2) == "aa"
    add(worker, "b", 2, **shared)
    enqueue(worker.conn, "k", {"tenant": "c"}, fair_key="c", unique_key="u", **shared)
    assert sorted(starts(db, worker, 7)) == [*"aaaabbc"]


@each_gate
def test_weights_count_at_a_shared_gate(db: Database, worker: Holder, shared: dict[str, Any]) -> None:
    add(worker, "a", 40, **shared)
    add(worker, "b", 40, fair_weight=3, **shared)
    assert starts(db, worker, 16).count("b") == 12


def test_neither_an_import_nor_a_job_without_a_fair_key_starves_at_a_gate(db: Database, worker: Holder) -> None:
    shared = SHARED["concurrency"]
    add(worker, "a", 3, **shared)
    add(worker, "n", 1, fair_key=None, **shared)
    found = ""
    for tenant in "bcdefghijklm":
        add(worker, tenant, 1, **shared)
        found += starts(db, worker, 1)
    assert (found.count("a"), found.count("n")) == (3, 1), found


def test_a_job_that_has_its_turn_at_a_gate_still_obeys_a_new_time(db: Database, worker: Holder) -> None:
    add(worker, "a", 3, **SHARED["concurrency"])
    look(worker.conn)
    _, second, third = (row[0] for row in db.rows("select id from supervisor.job order by id"))
    db.rows("select supervisor.reschedule_job(%s, p_delay => %s)", [[second], timedelta(hours=1)])
    starts(db, worker, 1)
    look(worker.conn)
    assert (at_gate(db, second), at_gate(db, third)) == ("concurrency", None)


def dies(worker: Holder) -> None:
    look(worker.conn)
    worker.settle(worker.claim(1).jobs, "dead", error="broken", reason="cancel")


@pytest.mark.parametrize("waits", ["order", "parents"])
def test_a_dead_job_can_be_retried_if_the_job_with_its_unique_key_waits_for_it(
    db: Database, worker: Holder, waits: str
) -> None:
    order: dict[str, Any] = {"ordering_key": "o", "on_dead": "hold"} if waits == "order" else {}
    first = enqueue(worker.conn, "k", unique_key="u", **order).id
    dies(worker)
    second = enqueue(worker.conn, "k", unique_key="u", **(order or {"after": [first]})).id
    look(worker.conn)
    assert at_gate(db, second) == waits
    retry_jobs(worker.conn, [first])
    assert enqueue(worker.conn, "k", unique_key="u") == (second, False)
    for expected in (first, second):
        look(worker.conn)
        [job] = worker.claim(2).jobs
        assert job.id == expected
        worker.ack(job)


def test_a_job_that_can_run_keeps_a_dead_one_with_its_unique_key_from_a_retry(worker: Holder) -> None:
    first = enqueue(worker.conn, "k", unique_key="u", ordering_key="o").id
    dies(worker)
    enqueue(worker.conn, "k", unique_key="u", ordering_key="o")
    with pytest.raises(psycopg.errors.UniqueViolation):
        worker.conn.execute("select supervisor.retry_job(%s)", [[first]])


@pytest.mark.parametrize("earlier_release", [False, True])
@pytest.mark.parametrize("gate", [{}, {"ordering_key": "o"}, SHARED["concurrency"]], ids=["none", "order", "permit"])
def test_a_job_that_waits_for_a_dependency_is_rescheduled_with_its_deadline(
    db: Database, worker: Holder, gate: dict[str, Any], earlier_release: bool
) -> None:
    close_need(worker.conn, "sms")
    limited = enqueue(worker.conn, "k", start_within=3600, **gate).id
    enqueue(worker.conn, "k")
    look(worker.conn)
    assert worker.settle(worker.claim(2).jobs, "held", reason="sms")[limited] == ("queued", None), "no time is known"
    assert at_gate(db, limited) == "need"
    if earlier_release:
        db.execute("update supervisor.job set start_within = null")
    db.rows("select supervisor.reschedule_job(array(select id from supervisor.job), p_delay => '10 min')")
    assert db.value("select count(*) from supervisor.jobs where run_at - now() between '9 min' and '10 min'") == 2
    left = "select j.start_by - v.run_at from supervisor.job j join supervisor.jobs v using (id) where id = %s"
    assert db.value(left, [limited]) == timedelta(hours=1)
