"""Fair turns (fair_key): in which order a lane gives the jobs of several keys.

Elsewhere: running services (test_fair_scheduling_service.py).
"""

from itertools import groupby
from typing import Any

import pytest

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many, handler
from supervisor.errors import InvalidHandler
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.gates import bring_notes, look
from tests.support.queue import Holder

pytestmark = shares_db


@pytest.fixture
def worker(db: Database) -> Holder:
    return Holder(db)


def add(worker: Holder, key: str, count: int, **options: Any) -> list[int]:
    found = enqueue_many(worker.conn, [NewJob("k", fair_key=key, **options) for _ in range(count)])
    return [one.id for one in found]


def turns(db: Database, worker: Holder, count: int) -> str:
    """The keys of the next jobs, in the order in which they are claimed."""
    keys = []
    for _ in range(count):
        [job] = worker.claim(1).jobs
        keys.append(db.value("select fair_key from supervisor.job where id = %s", [job.id]))
        worker.ack(job)
    return "".join(keys)


def test_a_key_with_few_jobs_does_not_wait_for_one_with_many(db: Database, worker: Holder) -> None:
    add(worker, "a", 2000)
    assert turns(db, worker, 5) == "aaaaa"
    add(worker, "b", 3)
    add(worker, "c", 2)
    found = turns(db, worker, 10)
    assert (found.count("b"), found.count("c")) == (3, 2)
    assert max(len(list(run)) for _, run in groupby(found[:6])) <= 2, found


def test_a_weight_is_that_many_turns(db: Database, worker: Holder) -> None:
    add(worker, "a", 500)
    add(worker, "b", 500, fair_weight=3)
    found = turns(db, worker, 80)
    assert 57 <= found.count("b") <= 63, found


def test_a_retry_and_a_delayed_job_take_their_turn_when_they_are_due(db: Database, worker: Holder) -> None:
    [first] = add(worker, "b", 1)
    [held] = worker.claim(1).jobs
    add(worker, "a", 300)
    worker.settle([held], "failed", error="E", base_s=3600.0, cap_s=3600.0)
    later = enqueue(worker.conn, "k", fair_key="c", in_=3600).id
    db.execute("update supervisor.job set run_at = clock_timestamp() where id = any(%s)", [[first, later]])
    bring_notes(db)
    look(worker.conn)
    assert {*turns(db, worker, 4)} == {"a", "b", "c"}


def test_jobs_that_pass_a_gate_take_turns_too(db: Database, worker: Holder) -> None:
    add(worker, "a", 300)
    add(worker, "b", 1, ordering_key="o")
    look(worker.conn)
    assert "b" in turns(db, worker, 3)


def test_the_key_is_made_of_arguments(db: Database, worker: Holder) -> None:
    @handler("t.import", fair_key="tenant:{tenant_id}")
    def work(tenant_id: int, name: str = "") -> None: ...

    ids = [
        work.enqueue(worker.conn, 7).id,
        work.enqueue_many(worker.conn, [{"tenant_id": 8}])[0].id,
        work.at(fair_key="x{name}{none}").enqueue(worker.conn, 7, name="{tenant_id}").id,
    ]
    keys = db.rows("select id, fair_key from supervisor.jobs order by id")
    assert keys == [(ids[0], "tenant:7"), (ids[1], "tenant:8"), (ids[2], "x{tenant_id}{none}")]

    def takes(tenant_id: int) -> None: ...

    with pytest.raises(InvalidHandler, match=r"fair_key.*'tenant' is not an argument"):
        handler("t.wrong", fair_key="tenant:{tenant}")(takes)


def test_every_way_to_add_a_job_gives_it_a_turn(db: Database, worker: Holder) -> None:
    add(worker, "a", 500)
    one = {"fair_key": "b{n}", "fair_weight": 2}
    ids = [
        enqueue(worker.conn, "k", {"n": 1}, **one).id,
        enqueue(worker.conn, "k", {"n": 2}, unique_key="u", **one).id,
        enqueue_many(worker.conn, [NewJob("k", {"n": 3}, unique_key="v", **one), NewJob("k")])[0].id,
        enqueue_batch(worker.conn, [], then=NewJob("k", {"n": 4}, **one)).then.id,
        worker.conn.execute(
            "select id from supervisor.enqueue('k', '{\"n\": 5}', fair_key => 'b{n}', fair_weight => 2)"
        ).fetchone()[0],
    ]
    found = db.rows("select fair_key, fair_weight::int from supervisor.job where id = any(%s) order by id", [ids])
    assert found == [(f"b{number}", 2) for number in range(1, 6)]
    claimed = [worker.claim(1).ids[0] for _ in range(12)]
    assert {*ids} <= {*claimed}


def test_the_time_to_start_of_a_replaced_job_counts_from_now_and_not_from_its_turn(db: Database) -> None:
    add = (
        "select supervisor.enqueue('k', unique_key => %s, on_conflict => 'replace', fair_key => 'f',"
        " start_within => '1 h')"
    )
    for key in "ab":
        db.execute(add, [key])
    db.execute("update supervisor.job set run_at = now() - interval '2 h', created_at = now() - interval '2 h'")
    db.execute(add, ["b"])
    assert db.rows(
        "select run_at < now() - interval '1 h', start_by > now() from supervisor.job where unique_key = 'b'"
    ) == [(True, True)]
