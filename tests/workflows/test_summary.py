"""The summary of workflows equals plain SQL or states its sample, and its cost does not grow with the history."""

import time

import pytest

from supervisor import summarize_workflows
from tests.db.budgets.meter import read_so_far
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import enqueue
from tests.support.many_workflows import add_orders
from tests.support.sizes import FULL

STATUSES = "select status, count(*) from supervisor.jobs where kind = 'order' group by 1"
WAITS = """
select substring(name from '^[a-z]+'), count(*), min(began_at) from supervisor.step where state = 'waiting' group by 1
"""
TOTAL_TIMES = """
select percentile_cont(array[0.5, 0.95]) within group (order by extract(epoch from finished_at - created_at))
  from (select * from supervisor.history order by finished_at desc limit %s) h
"""
STEP_TIMES = """
select substring(name from '^[a-z]+'),
       percentile_cont(array[0.5, 0.95]) within group (order by extract(epoch from ended_at - began_at))
  from (select name, began_at, ended_at from supervisor.step where state = 'done'
         union all
        select e.* from (select steps from supervisor.history order by finished_at desc limit %s) h,
               json_to_recordset(h.steps) as e (name text, began_at timestamptz, ended_at timestamptz)) s
 group by 1
"""
NAMES = {"reserve": "reserve", "charge": "charge", "approval": "approval:*", "delivered": "delivered-#"}


def add_journal(db, kind, *names):
    [job_id] = enqueue(db, kind)
    db.execute("update supervisor.job set gated = true where id = %s", [job_id])
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, ended_at)"
        " select %s, name, place, place, 'step', 'done', clock_timestamp()"
        " from unnest(%s::text[]) with ordinality as s (name, place)",
        [job_id, list(names)],
    )


@pytest.mark.pg("15", "18")
def test_the_figures_of_a_small_queue_equal_plain_sql(db):
    add_orders(db, done=60, waiting=40, dead=3)
    enqueue(db, "order")
    enqueue(db, "no.workflow")

    [summary] = summarize_workflows(db.connect())

    assert (summary.kind, summary.note, summary.waiting) == ("order", "", 40)
    assert {status: getattr(summary, status) for status in ("queued", "done", "dead")} == dict(db.rows(STATUSES))
    assert [summary.median_s, summary.p95_s] == pytest.approx(db.value(TOTAL_TIMES, [60]))
    assert [(one.version, one.jobs, one.oldest_job) for one in summary.versions] == [(1, 5, 61), (2, 35, 66)]
    assert [(step.name, step.failed) for step in summary.steps] == [(n, 3 * (n == "charge")) for n in NAMES.values()]
    steps = dict(zip(NAMES, summary.steps, strict=True))
    waits = [(name, step.waiting, step.waiting_since) for name, step in steps.items() if step.waiting]
    assert waits == sorted(db.rows(WAITS))
    for name, times in db.rows(STEP_TIMES, [60]):
        assert [steps[name].median_s, steps[name].p95_s] == pytest.approx(times)


def test_loops_and_skipped_steps_keep_the_order(db):
    add_journal(db, "k", "start", *(f"page {number}" for number in range(9)), "check", "stage2")
    add_journal(db, "k", "start", "page 1", "check", "stage2", "bill")
    add_journal(db, "k", "start", "bill")

    [summary] = summarize_workflows(db.connect(), "k")

    expected = [("start", 3), ("page #", 10), ("check", 2), ("stage2", 2), ("bill", 2)]
    assert [(step.name, step.timed) for step in summary.steps] == expected


def test_a_gather_with_a_failed_child_and_a_wait_that_timed_out_are_timed(db):
    add_journal(db, "k", "jobs", "message", "signal", "step")
    db.execute("update supervisor.step set kind = name, state = 'failed'")

    [summary] = summarize_workflows(db.connect(), "k")

    assert {step.name: step.timed for step in summary.steps} == {"jobs": 1, "message": 1, "signal": 1, "step": 0}


def test_long_journals_are_sampled_and_many_names_are_left_out(db):
    for _ in range(30):
        add_journal(db, "k", *("x" * length for length in range(1, 101)))

    assert 1 <= db.value("select unfinished_read from supervisor.workflow_summary('k', 10)") < 20
    [summary] = summarize_workflows(db.connect(), "k")
    assert (len(summary.steps), summary.note) == (50, "50 more steps are not shown.")


@pytest.mark.timeout(900)
def test_ten_times_the_done_workflows_cost_at_most_twice_the_buffers(db, report):
    done, waiting, sample = (1_000_000, 100_000, 1_000) if FULL else (10_000, 4_000, 100)
    conn = db.connect()

    def summarize():
        with conn.transaction():
            before = read_so_far(conn)
            [(row,)] = conn.execute(
                "select to_json(s) from supervisor.workflow_kinds() k, supervisor.workflow_summary(k, %s) s", [sample]
            )
            read = read_so_far(conn, before)
        history = sum(buffers for name, (_, buffers) in read.items() if name.startswith("history"))
        return row, sum(buffers for _, buffers in read.values()), history

    add_orders(db, done=done // 10, waiting=waiting, dead=7)
    _, all_before, history_before = summarize()
    add_orders(db, done=done - done // 10)
    for _ in range(2):
        row, all_after, history_after = summarize()
        report(f"buffers: {all_before} -> {all_after}; of the history: {history_before} -> {history_after}")
        assert (all_after <= 2 * all_before, history_after <= 2 * history_before) == (True, True)
        db.execute("analyze supervisor.history, supervisor.job, supervisor.step; discard plans")
        conn.execute("discard plans")

    assert (row["queued"], row["waiting"], row["dead"]) == (waiting, waiting, 7)
    assert (row["done"], row["capped"], row["done_read"]) == (10 * sample, ["done"], sample)
    assert row["unfinished_read"] < 12 * sample
    assert [row["median_s"], row["p95_s"]] == pytest.approx(db.value(TOTAL_TIMES, [sample]))
    assert row["versions"][0]["jobs"] == 5, "the oldest workflows are all read"
    steps = dict(zip(NAMES, row["steps"], strict=True))
    for name, jobs, _ in db.rows(WAITS):
        assert steps[name]["waiting"] == pytest.approx(jobs, rel=0.1)
    for name, times in db.rows(STEP_TIMES, [sample]):
        assert [steps[name]["median_s"], steps[name]["p95_s"]] == pytest.approx(times, rel=0.1)

    started_at = time.monotonic()
    [summary] = summarize_workflows(conn)
    report(f"one summary: {time.monotonic() - started_at:.2f} s")
    assert "Times come from a sample: the latest 1,000 done workflows" in summary.note
    assert ("estimated from a sample" in summary.note) == FULL
    assert [(n, s.waiting_since) for n, s in zip(NAMES, summary.steps, strict=True) if s.waiting] == sorted(
        (name, since) for name, _, since in db.rows(WAITS)
    )


def test_the_command_prints_the_summary(db, cli):  # noqa: F811
    assert "no workflow" in cli("workflows").out
    add_orders(db, done=1_001, waiting=8, dead=1)

    [document] = cli("workflows", "order", "--json").document["workflows"]
    printed = cli("workflows").out

    assert [(step["name"], step["waiting"]) for step in document["steps"][2:]] == [
        ("approval:*", 6),
        ("delivered-#", 2),
    ]
    for text in ("8 waiting, 0 running, 1,001 done, 1 dead", "version 1: 5 unfinished", "approval:*", "a sample"):
        assert text in printed
    assert cli("workflows", "other", "--json").document["workflows"][0]["steps"] == []
