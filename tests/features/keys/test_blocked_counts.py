"""Counts of jobs at gates are correct, and counting reads a limited number of rows."""

import re
from typing import Any

import pytest

from supervisor.core.db.queries import depths as depths_sql
from supervisor.core.db.queries import gates as gates_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.gates import GateCount
from supervisor.core.db.statements import scripts, statement
from supervisor.workflows.queries.steps import Wait
from tests.support.database import Database
from tests.support.gates import MINUTE, at_gate, bring_notes, gated, look
from tests.support.jobs import enqueue
from tests.support.queue import Holder
from tests.support.sizes import FULL

MANY = 30_000 if FULL else gates_sql.MAX_COUNTED + 500


def many(db: Database, gate: int, count: int = MANY) -> None:
    """So many jobs at one gate, as an enqueue leaves them; at gate 1 each has a parent of its own."""
    columns = {
        1: ("", ""), 2: ("ordering_key", "'k' || n"), 3: ("concurrency_key, concurrency_limit", "'k', 1"),
        4: ("rate_key, rate_limit, rate_period", "'k', 1, interval '1 s'"),
    }[gate]  # fmt: skip
    names, values = (f", {part}" if part else "" for part in columns)
    db.execute(
        "with made as (insert into supervisor.job (kind, run_at, gated)"
        f" select 'k', supervisor.parked_at(), true from generate_series(1, {count}) returning id),"
        " linked as (insert into supervisor.job_after (parent, child) select id + 1000000, id from made"
        f" where {gate} = 1)"
        f" insert into supervisor.gated (job_id, gate, due_at{names})"
        f" select id, {gate}, now() - interval '1 minute'{values} from (select id, id as n from made) x"
    )


async def test_each_gate_has_its_count_and_the_age_of_the_first(db: Database) -> None:
    conn = db.connect()
    none = GateCount(0, 0.0)
    assert gates_sql.count_waiting(conn, db.schema) == gates_sql.WaitingCounts(
        dict.fromkeys(gates_sql.GATES, none), dict.fromkeys(gates_sql.WAIT_STEP_KINDS, none), 0.0
    )
    parents = enqueue(db, "k", count=300, delay=3600)
    gated(conn, after=parents)
    gated(conn, after=parents[:1])
    for _ in range(3):
        gated(conn, order="a")
        gated(conn, concurrency=("t", 2))
        gated(conn, rate=("r", 1, MINUTE), delay_s=3600)
    look(conn)
    db.execute("update supervisor.gated set due_at = now() - interval '50 s' where gate = 2")
    db.execute("update supervisor.gated set due_at = now() - interval '90 s' where gate = 1 and job_id % 2 = 0")
    found = gates_sql.count_waiting(conn, db.schema)
    assert found is not None
    assert {name: one.jobs for name, one in found.by_gate.items()} == {
        "parents": 2, "order": 2, "concurrency": 1, "rate": 3,
    }  # fmt: skip
    assert 80 < found.by_gate["parents"].oldest_s < 120
    assert 40 < found.by_gate["order"].oldest_s < 80
    assert found.by_gate["rate"].oldest_s == 0, "they are not due yet"
    async with await db.aconnect() as aconn:
        again = await gates_sql.count_waiting_async(aconn, db.schema)
    assert again is not None
    assert again.by_gate.keys() == found.by_gate.keys()


def test_jobs_that_wait_in_steps_are_counted_by_what_they_wait_for(db: Database) -> None:
    worker = Holder(db)
    child = enqueue(db, "k", delay=3600)
    enqueue(db, "k", count=6)
    sleeps, over, late, cancelled, patient, parent = worker.claim(6).jobs
    worker.wait(sleeps, Wait("a", 1, 1, "sleep", for_s=3600))
    worker.wait(over, Wait("a", 1, 1, "sleep", for_s=3600))
    worker.wait(late, Wait("a", 1, 1, "signal", for_s=3600, signal="a"))
    worker.wait(cancelled, Wait("b", 1, 1, "signal", signal="b"))
    worker.wait(patient, Wait("c", 1, 1, "signal", signal="c"))
    worker.wait(parent, Wait("a", 1, 1, "jobs"), child)
    for job, age in ((over, 500), (late, 400), (cancelled, 300), (patient, 200), (parent, 100)):
        db.execute(
            "update supervisor.step set began_at = now() - make_interval(secs => %s) where job_id = %s", [age, job.id]
        )

    def seen() -> dict[str, tuple[int, int]]:
        found = gates_sql.count_waiting(worker.conn, db.schema)
        assert found is not None
        return {kind: (one.jobs, round(one.oldest_s, -2)) for kind, one in found.by_step.items()}

    assert seen() == {"sleep": (2, 500), "signal": (3, 400), "jobs": (1, 100), "message": (0, 0)}
    db.execute("update supervisor.step set until = now() where job_id = any(%s)", [[over.id, late.id]])
    assert seen() == {"sleep": (1, 0), "signal": (2, 300), "jobs": (1, 100), "message": (0, 0)}, "two may go on"
    db.rows("select * from supervisor.cancel_job(array[%s::bigint])", [cancelled.id])
    assert seen()["signal"] == (1, 200), "a cancelled job does not wait, though its steps are kept"
    db.execute("select supervisor.signal('c')")
    look(worker.conn)
    assert seen()["signal"] == (0, 0)


def test_an_unprocessed_gate_note_is_reported_as_late(db: Database) -> None:
    conn = db.connect()
    gated(conn, order="a")
    bring_notes(db)
    db.execute("update supervisor.gate_note set at = at - interval '2 minutes'")
    found = gates_sql.count_waiting(conn, db.schema)
    assert found is not None
    assert 110 < found.late_s < 150
    look(conn)
    found = gates_sql.count_waiting(conn, db.schema)
    assert found is not None
    assert found.late_s == 0


def rows_read(plan: dict[str, Any], tables: frozenset[str]) -> int:
    """Rows of these tables that a plan has read; fails on a scan of all of one."""
    total = 0
    if plan.get("Relation Name") in tables:
        assert plan["Node Type"].startswith("Index"), (plan["Node Type"], plan["Relation Name"])
        total = (plan["Actual Rows"] + plan.get("Rows Removed by Filter", 0)) * plan["Actual Loops"]
    return round(total) + sum(rows_read(child, tables) for child in plan.get("Plans", []))


@pytest.mark.parametrize("statistics", ["absent", "fresh"])
def test_counting_reads_no_more_than_its_limit_however_many_wait(db: Database, statistics: str) -> None:
    for table in ("job", "gated", "job_after", "step"):
        db.execute(f"alter table supervisor.{table} set (autovacuum_enabled = off)")
    for gate in (1, 2, 3, 4):
        many(db, gate)
    for kind in gates_sql.WAIT_STEP_KINDS:  # those that wait for a time are oldest: the others are not behind them
        db.execute(
            "insert into supervisor.step (job_id, name, number, place, kind, state, began_at)"
            " select n, %s, 1, 1, %s, 'waiting',"
            " now() - make_interval(secs => 60 + case %s when 'sleep' then n else 0 end)"
            f" from generate_series(1, {MANY}) n",
            [kind, kind, kind],
        )
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0) on conflict do nothing")
    if statistics == "fresh":
        db.execute("analyze supervisor.job, supervisor.gated, supervisor.job_after, supervisor.step")
    limit = 1000
    tables = frozenset({"job", "gated", "job_after", "gate_note", "step"})
    with db.connect(autocommit=False) as conn:
        conn.execute(depths_sql.PLANS)
        for name, most in (("gates", 9 * limit), ("waiting_depths", limit), ("lane_depths", 0)):
            asked = b"explain (analyze, format json) " + statement(name, "supervisor")
            [[[answer]]] = conn.execute(asked, {"limit": limit}).fetchall()
            assert rows_read(answer["Plan"], tables) <= most + 10, name
    found = gates_sql.count_waiting(db.connect(), db.schema)
    assert found is not None
    counted = [*found.by_gate.values(), *found.by_step.values()]
    assert all(one.jobs == gates_sql.MAX_COUNTED and one.oldest_s > 50 for one in counted)


async def test_jobs_at_gates_are_counted_by_queue_and_not_as_scheduled(db: Database) -> None:
    conn = db.connect()
    for _ in range(3):
        gated(conn, order="a", queue="mail")
    enqueue(db, "k", queue="mail", delay=3600)
    look(conn)
    [depth] = status_sql.depths(conn, db.schema)
    assert (depth.waiting, depth.scheduled, depth.due) == (2, 1, 1)
    [capped] = status_sql.depths(conn, db.schema, max_per_lane=1)
    assert (capped.waiting, capped.at_least) == (1, ["waiting"])
    async with await db.aconnect() as aconn:
        [metric] = (await depths_sql.depths(aconn, db.schema)).queues
    assert (metric.waiting, metric.scheduled, metric.due) == (2, 1, 1)


def test_a_count_that_times_out_is_unknown(db: Database) -> None:
    """A lock simulates endless dead rows. The answer must be "unknown", not zero."""
    gated(db.connect(), order="a")
    with db.connect(autocommit=False) as other:
        other.execute("lock table supervisor.gated in access exclusive mode")
        assert gates_sql.count_waiting(db.connect(), db.schema, timeout_s=0.2) is None
    found = gates_sql.count_waiting(db.connect(), db.schema)
    assert found is not None
    assert found.by_gate["order"].jobs == 1


def test_one_job_says_what_it_waits_for_at_each_gate(db: Database) -> None:
    conn = db.connect()
    parents = enqueue(db, "k", count=3, delay=3600)
    every = gated(conn, after=parents, order="a", concurrency=("t", 1), rate=("r", 1, MINUTE), failed="run")
    first, second = gated(conn, order="a"), gated(conn, order="a")
    look(conn)
    waits = gates_sql.of_job(conn, db.schema, every)
    assert waits is not None
    assert waits.words == "its prerequisite jobs"
    assert waits.whom == ", ".join(f"job {one} (queued)" for one in parents)
    assert waits.parents == [[one, "queued", "run"] for one in parents]
    assert (waits.ordering_key, waits.concurrency_limit, waits.rate_period_s) == ("a", 1, 60.0)
    behind = gates_sql.of_job(conn, db.schema, second)
    assert behind is not None
    assert (behind.words, behind.ahead) == ("its ordering key: no job is ahead of it", 0)
    assert behind.whom == f"job {first} has the key"
    holder = gates_sql.of_job(conn, db.schema, first)
    assert holder is not None
    assert (holder.words, holder.behind, holder.holds) == (None, 1, False)
    [of_parent] = [gates_sql.of_job(conn, db.schema, parents[0])]
    assert of_parent is not None
    assert (of_parent.words, of_parent.children) == (None, [every])
    db.rows("select supervisor.cancel_job(%s)", [parents])
    look(conn)
    assert at_gate(db, every) == "order"
    [plain] = enqueue(db, "k")
    assert gates_sql.of_job(conn, db.schema, plain) is None
    assert gates_sql.of_job(conn, db.schema, 10**12) is None


def test_no_statement_takes_the_order_of_gates_from_their_numbers():
    texts = [text for folder in ("schema/functions", "queries") for _, text in scripts(folder)]
    compared = re.compile(r"(?:(?<!<)>=?|<=?|between|\.\.) \{\w+_gate\}")
    assert [found for text in texts for found in compared.findall(text)] == []
