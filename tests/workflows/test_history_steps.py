"""The history gets the same steps whether they are inserted with the job's row, or added to it afterwards."""

import pytest

from supervisor import send
from supervisor.workflows.queries.steps import StepNote, StoredStep
from tests.support.jobs import enqueue
from tests.support.queue import Holder, store_steps_sync

STEPS = [
    StoredStep("b", 1, 1, "step", "done", '{"z": "\\u0000", "a": "\\\\u0000"}', 2, seen=3),
    StoredStep("a", 2, 4, "transaction", "failed", '"no"', 1, identity={"item": 7, "item_path": "7"}),
    StoredStep("a", 1, 2, "sleep", "done", None, 0),
    StoredStep("task", 1, 3, "branch", "done", None, 0),
]
LARGE = StoredStep("large", 1, 5, "step", "done", f'"{"x" * 40_000}"', 0)
UPDATED = """
select coalesce(sum(pg_stat_get_xact_tuples_updated(relid)), 0)::int from pg_partition_tree('supervisor.history')
"""


def finish(holder, jobs, keep, way):
    """Acknowledge *jobs*, and return how many rows of the history were updated for that."""
    conn = holder.conn
    with conn.transaction():
        [(before,)] = conn.execute(UPDATED)
        if way == "work":
            assert holder.ack(*jobs, keep=keep).acked == len(jobs)
        else:
            conn.execute(
                "select supervisor.finish_with_results(%s, %s::bigint[], %s::bigint[], %s::float8[], %s, null, null)",
                [holder.session, [job.id for job in jobs], [job.token for job in jobs], [1] * len(jobs), keep],
            )
        [(after,)] = conn.execute(UPDATED)
    return after - before


@pytest.mark.parametrize("way", ["work", "finish_with_results"])
@pytest.mark.parametrize("keep", [1, 2])
def test_simple_journals_need_no_update_and_equal_the_others(db, keep, way):
    holder = Holder(db)
    for _ in range(6):
        enqueue(db, "k")
    jobs = holder.claim(6).jobs
    without, simple, with_message, large, only_branch, last = jobs
    journals = {simple: STEPS, with_message: STEPS, large: [*STEPS, LARGE], only_branch: STEPS[3:], last: STEPS[:1]}
    notes = [StepNote(job.id, job.token, step, "an error", 0.5) for job, steps in journals.items() for step in steps]
    store_steps_sync(holder.conn, db.schema, holder.session, notes)
    send(holder.conn, with_message.id, "topic", 1)
    expected = dict(
        db.rows("select id, steps::text from supervisor.kept_steps(%s, %s)", [[job.id for job in jobs], keep > 1])
    )

    assert finish(holder, jobs[::-1], keep, way) == (2 if keep > 1 else 1)

    assert dict(db.rows("select id, steps::text from supervisor.history")) == expected
    assert [job for job in jobs if expected[job.id] is None] == [without, only_branch]
    assert db.rows("select from supervisor.step") == []


@pytest.mark.parametrize("keep", [0, 2])
def test_a_run_that_has_lost_its_lease_leaves_the_steps(db, keep):
    holder = Holder(db)
    for _ in range(2):
        enqueue(db, "k")
    lost, _ = jobs = holder.claim(2).jobs
    store_steps_sync(holder.conn, db.schema, holder.session, [StepNote(job.id, job.token, STEPS[0]) for job in jobs])
    db.execute("update supervisor.job set claims = claims + 1 where id = %s", [lost.id])

    assert holder.ack(*jobs, keep=keep).acked == 1

    assert db.rows("select job_id from supervisor.step") == [(lost.id,)]
