"""Steps that release 0.2.0 has stored: they are not repeated, and their values are not mixed up."""

import json
from contextlib import suppress

import pytest

from supervisor import Job
from supervisor.core.model.steps import HELD_PREFIX
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def handed_over(stage, function, *steps):
    """Run *function* for a job whose *steps* (name, number, kind, value or error) that release has stored."""

    async def order(job: Job):
        return await (job.wait_for("handed over") if job.token == 1 else function(job))

    conn = stage.start(order).conn
    conn.execute("delete from supervisor.step")
    for place, (name, number, kind, value) in enumerate(steps, 1):
        failed = isinstance(value, Exception)
        conn.execute(
            "insert into supervisor.step (job_id, name, number, place, kind, state, value, failures, last_error) "
            "values (%s, %s, %s, %s, %s, %s, %s, %s, %s)",
            [
                *(stage.id, name, number, place, kind),
                *(("begun", None, 1, f"ValueError: {value}") if failed else ("done", json.dumps(value), 0, None)),
            ],
        )
    conn.execute("update supervisor.step set ended_at = null")
    conn.execute("update supervisor.job set run_at = now()")
    return stage.go()


def why_held(stage):
    status, error = stage.conn.execute("select status, last_error from supervisor.jobs").fetchone()
    assert (status, stage.events) == ("queued", ["waiting", "snoozed"]), error
    assert error.startswith(HELD_PREFIX)
    return error


def test_an_error_that_has_ended_the_attempt_is_tried_again(stage):
    async def order(job):
        return await job.step("ship", stage.do, "ship")

    assert handed_over(stage, order, ("ship", 1, "step", ValueError("no courier"))).finish().result == "ship"


def test_a_transaction_that_was_rolled_back_before_one_that_committed_holds_the_job(stage):
    async def order(job):
        await job.step_transaction("debit", lambda conn: stage.do("debit"))

    assert "'debit#2'" in why_held(handed_over(stage, order, ("debit", 2, "transaction", None)))
    assert stage.effects == []


@pytest.mark.parametrize("items", [False, True])
def test_a_loop_goes_on_after_its_stored_steps(stage, items):
    async def order(job):
        values = [await job.step("ship", stage.do, number, item=number if items else None) for number in range(3)]
        await job.sleep("rest", 60)
        return values

    handed_over(stage, order, ("ship", 1, "step", "a"), ("ship", 2, "step", ValueError("no"))).finish()
    assert (stage.result, stage.effects) == (["a", "1", "2"], ["1", "2"])


def test_a_caught_error_is_not_guessed_from_its_text(stage):
    async def order(job):
        with suppress(ValueError):
            await job.step("ship", stage.do, "ship")
        await job.step("refund", stage.do, "refund")

    handed_over(stage, order, ("ship", 1, "step", ValueError("no")), ("refund", 1, "step", "r"))
    assert "recorded only the text" in why_held(stage)
    assert stage.effects == []
