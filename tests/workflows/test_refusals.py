"""A call that a replay could not repeat, and a replay that diverges, stop the job before any effect."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from supervisor import Job, handler
from supervisor.errors import InvalidHandler
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("how", ["gather", "left behind", "to_thread", "pool", "thread"])
def test_a_step_of_another_task_or_thread_is_refused_before_its_effect(stage, how):
    def charge(job):
        with suppress(Exception):
            return job.step("charge", stage.do, "charge")

    async def on_loop(job: Job):
        task = asyncio.ensure_future(asyncio.to_thread(charge, job) if how == "to_thread" else charge(job))
        if how != "left behind":
            await asyncio.gather(task, return_exceptions=True)

    def in_thread(job: Job):
        if how == "pool":
            with ThreadPoolExecutor() as pool:
                pool.submit(charge, job)
        else:
            (thread := threading.Thread(target=charge, args=[job])).start()
            thread.join()

    stage.play(in_thread if how in ("pool", "thread") else on_loop)
    assert "job.wait_all([job.spawn('charge', function" in stage.error("step")
    assert (stage.effects, len(stage.ran)) == ([], 1)


def test_no_step_follows_from_a_timeout_of_asyncio(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await job.step("slow", asyncio.sleep, 60)
        await job.step("instead", stage.do, "instead")

    assert "job.timeout(seconds)" in stage.play(work).error("step")
    assert stage.effects == []


@pytest.mark.parametrize(
    ("later", "said"),
    [
        (["b"], "did not reach it"),
        (["c", "a", "b"], "but the code now calls 'c'"),
        (["a!", "b"], "different arguments"),
    ],
)
def test_a_replay_that_diverges_stops(stage, later, said):
    async def work(job: Job):
        for word in turned(job, ["a", "b"], later):
            await job.step(word[0], stage.do, word)
        await job.sleep("later", DAY)

    assert said in stage.play(work).error("step")
    assert stage.effects == ["a", "b"]


def test_a_loop_that_had_ended_takes_no_other_items(stage):
    def work(job: Job):
        for order in (1, 2):
            job.step("charge", stage.do, order, item=turned(job, order, f"order {order}"))
        job.sleep("later", DAY)

    assert "for another item" in stage.play(work).error("step")
    assert stage.effects == ["1", "2"]


def test_a_renamed_branch_is_named(stage):
    async def work(job: Job):
        await job.spawn(turned(job, "old name", "new"), job.sleep, "later", DAY, item=7)

    assert "in branch 'new#1' instead of branch 'old name#1'" in stage.play(work).error("step")


def test_asyncio_gather_on_branches_is_refused_in_favour_of_wait_all(stage):
    async def work(job: Job):
        await asyncio.gather(job.spawn("one", job.sleep, "later", DAY))

    assert "job.wait_all(branches)" in stage.play(work).error("step")


@pytest.mark.parametrize("options", [{"version": 0}, {"version": "2"}, {"steps": "no"}])
def test_odd_options_are_named(options):
    with pytest.raises(InvalidHandler, match=next(iter(options))):
        handler("odd", **options)(lambda: None)


def test_a_shared_name_with_other_arguments_stops_the_job_before_any_effect(stage):
    async def bill(job: Job):
        async def one(who):
            await job.step("charge", lambda who, _: stage.do(who), who, job.token)

        await job.wait_all([job.spawn("one", one, who) for who in ("ann", "bob")])
        await job.sleep("rest", DAY)
        await job.step("close", stage.do, "close")

    assert "step 'charge' of kind" in stage.play(bill).error("step")
    assert sorted(stage.effects) == ["ann", "bob"]


@pytest.mark.parametrize("later", ["ba", "cab", "bc"])
def test_a_loop_over_another_order_stops_the_job_before_any_effect(stage, later):
    async def bill(job: Job):
        for who in turned(job, "ab", later):
            await job.step("charge", stage.do, who)
        await job.sleep("rest", DAY)

    assert "different arguments" in stage.play(bill).error("step")
    assert stage.effects == ["a", "b"]


def test_a_diverging_handler_with_branches_stops_before_any_effect(stage):
    async def order(job: Job):
        await job.wait_all([job.spawn(name, job.step, name, stage.do, name) for name in "ab"])
        way = turned(job, "refund", "ship")
        await job.step(way, stage.do, way)
        await job.sleep("rest", DAY)

    assert "step 'refund'" in stage.play(order).error("step")
    assert "but the code now calls 'ship'" in stage.error("step")
    assert sorted(stage.effects) == ["a", "b", "refund"]


def test_transactions_in_a_loop_over_another_order_stop_the_job_before_any_effect(stage):
    async def bill(job: Job):
        for who in turned(job, ["ann", "bob"], ["bob", "ann"]):
            await job.step_transaction("book", lambda conn, who: stage.do("book", who), who)
            await job.sleep("rest", DAY)

    assert "different arguments" in stage.play(bill).error("step")
    assert stage.effects == ["book ann"]


def test_a_handler_with_steps_false_cannot_run_a_step(stage):
    def work(job: Job):
        job.step("charge", stage.do, "charge")

    assert "steps=False" in stage.play(work, steps=False).error("step")
    assert stage.effects == []
