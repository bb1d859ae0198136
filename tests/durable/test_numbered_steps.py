"""Steps that release 0.2.0 has stored: they are not repeated, and their values are not mixed up."""

import asyncio
import json
from contextlib import suppress
from uuid import UUID, uuid5

import pytest

from supervisor import Job
from tests.db.shared import shares_db
from tests.durable.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def handed_over(stage, function, *steps, ended="null", **options):
    """Run *function* for a job whose *steps* (name, number, kind, value or error) that release has stored."""

    async def order(job: Job):
        return await (job.wait_for("handed over") if job.token == 1 else function(job))

    conn = stage.start(order, **options).conn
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
    conn.execute(f"update supervisor.step set ended_at = {ended}")
    conn.execute("update supervisor.job set run_at = now()")
    return stage.go().finish()


def test_a_loop_goes_on_after_its_stored_steps(stage):
    async def order(job):
        values = [await job.step("ship", stage.do, number) for number in range(3)]
        await job.sleep("rest", 60)
        return values

    assert handed_over(stage, order, ("ship", 1, "step", "a"), ("ship", 2, "step", "b")).result == ["a", "b", "2"]
    assert stage.effects == ["2"]


@pytest.mark.parametrize("in_tasks", [False, True])
def test_of_steps_side_by_side_only_the_lost_one_runs(stage, in_tasks):
    async def order(job):
        async def one(number):
            return await job.step("ship", stage.do, number)

        values = await asyncio.gather(*(one(n) if in_tasks else job.step("ship", stage.do, n) for n in range(3)))
        await job.sleep("rest", 60)
        return values

    assert handed_over(stage, order, ("ship", 1, "step", "a"), ("ship", 3, "step", "c")).result == ["a", "1", "c"]
    assert stage.effects == ["1"]


def test_values_that_branches_may_have_got_in_any_order_stop_the_job(stage):
    async def order(job):
        async def one(who):
            await job.step(f"look up {who}", str)
            return await job.step("charge", stage.do, who)

        return await asyncio.gather(one("ann"), one("bob"))

    steps = [("look up ann", 1, "step", ""), ("look up bob", 1, "step", ""), ("charge", 1, "step", "bob")]
    assert "did not record which call belongs to which branch" in handed_over(stage, order, *steps).error("step")
    assert stage.effects == []


def test_an_error_after_which_the_handler_went_on_is_raised_again(stage):
    async def order(job):
        try:
            return await job.step("ship", stage.do, "ship")
        except ValueError as error:
            return f"{await job.step('refund', stage.do, 'refund')}: {error}"

    steps = [("ship", 1, "step", ValueError("no courier")), ("refund", 1, "step", "refunded")]
    assert (handed_over(stage, order, *steps).result, stage.effects) == ("refunded: no courier", [])


def test_an_error_that_has_ended_the_attempt_is_tried_again(stage):
    async def order(job):
        return await job.step("ship", stage.do, "ship")

    assert handed_over(stage, order, ("ship", 1, "step", ValueError("no courier"))).result == "ship"


def test_a_transaction_that_was_rolled_back_before_one_that_committed_stops_the_job(stage):
    async def order(job):
        async with job.step_transaction("debit"):
            stage.do("debit")

    assert "rolled back" in handed_over(stage, order, ("debit", 2, "transaction", None)).error("step")
    assert stage.effects == []


def test_steps_side_by_side_end_in_the_order_of_their_stored_times(stage):
    async def order(job):
        tasks = [asyncio.create_task(job.step(name, stage.do, name)) for name in ("slow", "fast")]
        return [await one for one in asyncio.as_completed(tasks)]

    steps = ("slow", 1, "step", "slow"), ("fast", 1, "step", "fast")
    assert handed_over(stage, order, *steps, ended="now() - place * interval '1 s'").result == ["fast", "slow"]


def test_a_step_under_a_timeout_that_the_job_went_on_without_stops_it(stage):
    async def order(job):
        try:
            await asyncio.wait_for(job.step("primary", stage.do, "primary"), 60)
        except TimeoutError:
            await job.step("fallback", stage.do, "fallback")

    assert "whether the timeout around it expired" in handed_over(stage, order, ("fallback", 1, "step", None)).error(
        "step"
    )
    assert stage.effects == []


def test_a_block_that_has_counted_stops_the_job(stage):
    async def order(job):
        count = 0
        async with job.step_transaction("save") as conn:
            await conn.execute("select")
            count += 1
        return count

    assert "has changed 'count'" in handed_over(stage, order, ("save", 1, "transaction", None)).error("step")


@pytest.fixture
def upgrading(stage):
    """A supervisor of 0.2.0 runs beside this release."""
    stage.conn.execute(
        "insert into supervisor.parent (id, name, host, pid, version, state, expires_at, detail) "
        "values (2, 'old', 'old', 2, '0+source', 'running', now() + '1 hour', jsonb_build_object('workers', 1))"
    )


@pytest.mark.parametrize("ahead", [False, True])
def test_calls_that_0_2_has_lost_in_tasks_are_repeated_with_its_keys(stage, upgrading, ahead):
    async def order(job):
        async def one(number):
            key = job.step_key("charge") if ahead else None
            text = f"{job.id} {job.created_at.timestamp():.6f} charge {number}"
            then = str(uuid5(UUID("5f0d5a3e-6a55-4c0e-9a43-6d1d1f0a8b7e"), text))
            return await job.step("charge", lambda: key or job.step_key()) == then

        return await asyncio.gather(one(1), one(2))

    assert handed_over(stage, order).result == [True, True]


def test_a_job_that_0_2_has_begun_goes_on_in_branches_in_the_order_of_its_times(stage, upgrading):
    async def order(job):
        async def one(who):
            await job.step("look up", str, who)
            return await job.step("charge", stage.do, who)

        with suppress(TimeoutError):
            await asyncio.wait_for(job.step("advice", asyncio.sleep, 600), 0.05)
        charged = await asyncio.gather(one("ann"), one("bob"))
        await job.sleep("rest", 60)
        return charged

    steps = [("look up", 2, "step", ""), ("look up", 1, "step", ""), ("charge", 1, "step", "bob")]
    assert handed_over(stage, order, *steps, ended="now() - (9 - place) * interval '1 s'").result == ["ann", "bob"]
    assert stage.effects == ["ann"]


@pytest.mark.parametrize("items", [False, True])
def test_a_strict_handler_replays_numbered_steps_in_order(stage, items):
    async def order(job):
        values = [await job.step("ship", stage.do, number, item=number if items else None) for number in range(3)]
        await job.sleep("rest", 60)
        return values

    handed_over(stage, order, ("ship", 1, "step", "a"), ("ship", 2, "step", ValueError("no")), replay="strict")
    assert (stage.result, stage.effects) == (["a", "1", "2"], ["1", "2"])


def test_a_strict_handler_does_not_guess_a_caught_error_from_its_text(stage):
    async def order(job):
        with suppress(ValueError):
            await job.step("ship", stage.do, "ship")
        await job.step("refund", stage.do, "refund")

    handed_over(stage, order, ("ship", 1, "step", ValueError("no")), ("refund", 1, "step", "r"), replay="strict")
    assert 'replay="inferred"' in stage.error("step")
    assert stage.effects == []
