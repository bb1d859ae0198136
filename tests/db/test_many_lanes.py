"""The search for new lanes, and what the parent's periodic statements cost with many lanes."""

import itertools
import random

import pytest

from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Lane, Mark
from tests.db.sweeping import insert_at
from tests.support.database import Database
from tests.support.plans import Explained, buffers
from tests.support.queue import enqueue


def add_empty_lanes(db: Database, count: int) -> None:
    db.execute("insert into supervisor.lane select 'empty ' || n, 0 from generate_series(1, %s) n", [count])


async def test_exactly_the_unknown_lanes_are_found_wherever_they_lie(db: Database) -> None:
    lanes = [Lane(*lane) for lane in itertools.product(("B", "a", "mé", "z"), (-100, 0, 100, 1000))]
    rng = random.Random(1)
    used = rng.sample(lanes, 11)
    for lane in used * 2:
        db.execute("insert into supervisor.job (kind, queue, priority) values ('k', %s, %s)", lane)
    async with await db.aconnect() as conn:
        for count in [*range(len(lanes) + 1)] * 5:
            known = rng.sample(lanes, count)
            assert sorted(await parent_sql.unknown_lanes(conn, db.schema, known)) == sorted({*used} - {*known})


@pytest.mark.pg("15", "18")
def test_the_search_for_new_lanes_does_not_read_a_backlog(db: Database) -> None:
    """It runs many times a second during a backlog."""
    conn = db.connect()

    def pages() -> int:
        return buffers(conn, lambda conn: conn.execute(statement("discover", db.schema), {}))

    insert_at(db, "1 s", 1000)
    *_, before = pages(), pages(), pages()
    insert_at(db, "1 s", 30_000)
    assert pages() < before + 20


@pytest.mark.pg("15")
def test_empty_lanes_add_no_statements_inside_the_periodic_functions(db: Database) -> None:
    explained, counts = Explained(db), []
    explained.begin()
    for count in (1, 50):
        db.execute("delete from supervisor.lane")
        add_empty_lanes(db, count)
        queues = db.value("select array_agg(queue) from supervisor.lane")
        zeros, epochs, nows = numbers([0] * count), quoted([Mark().at] * count), quoted(["now"] * count)
        parameters = {
            "queues": quoted(queues), "priorities": zeros, "mark_at": epochs, "mark_id": zeros, "lookback_s": 1.0,
            "foreign": "{}", "lo_at": epochs, "lo_id": zeros, "hi_at": nows, "hi_id": zeros, "fronts": nows,
            "base_s": 1.0, "cap_s": 1.0, "limit": 10,
        }  # fmt: skip
        explained.plans.clear()
        for name in ("discover", "low_water", "low_water_of_all", "sweep_lanes"):
            explained.conn.execute(statement(name, db.schema), parameters)
        counts.append(len(explained.plans))
    explained.conn.close()
    assert 0 < counts[1] <= counts[0]


async def test_a_poll_returns_only_the_lanes_with_due_or_scheduled_jobs(db: Database) -> None:
    add_empty_lanes(db, 20)
    enqueue(db.connect(), queue="due", priority=5)
    enqueue(db.connect(), queue="later", delay="1 hour")
    db.execute("select supervisor.discover()")
    async with await db.aconnect() as conn:
        found = await parent_sql.low_water_of_all(conn, db.schema, {}, lookback_s=1.0)
    assert {one.lane: (one.due, one.next_due_s is not None) for one in found} == {
        Lane("due", 5): (True, False),
        Lane("later", 0): (False, True),
    }
