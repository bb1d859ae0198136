"""A step that fails while branches wait for its place (`limit=`) is not retried after the handler has acted on it."""

import asyncio

import pytest

from supervisor import Job
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

JOINS = ["raised", "collected"]


@pytest.fixture
def ship(stage):
    """Parcel "a" fails once."""
    flaky = stage.failing(1)

    async def ship(parcel):
        return await flaky(parcel) if parcel == "a" else stage.do(parcel)

    return ship


async def ship_all(job, ship, join, *, items=True):
    async def one(parcel):
        await job.step("ship", ship, parcel, item=parcel if items else None)

    branches = [job.spawn("parcel", one, parcel, limit=1) for parcel in "abc"]
    for result in await job.wait_all(branches, return_exceptions=join == "collected"):
        if isinstance(result, Exception):
            raise result


async def ship_all_in_time(job, stage):
    """Parcel "a" times out once."""

    async def ship(parcel):
        if not stage.effects:
            stage.do(parcel, "hangs")
            await asyncio.Event().wait()
        stage.do(parcel)

    async def one(parcel):
        async with job.timeout(2 if parcel == "a" else DAY):
            await job.step("ship", ship, parcel)

    await job.wait_all([job.spawn("parcel", one, parcel, limit=1) for parcel in "abc"])


def assert_only_refunded(stage):
    assert "acted on the error of step 'ship" in stage.error("handled")
    stage.retry().error("handled")
    assert [one for one in stage.effects if one in ("a failed", "a", "refund")] == ["a failed", "refund"]


@pytest.mark.parametrize("join", JOINS)
@pytest.mark.parametrize("where", ["except", "in a branch", "at the second try"])
@pytest.mark.parametrize("items", [False, True])
def test_a_branch_does_not_ship_after_the_refund(stage, ship, join, where, items):
    pay_back = stage.failing(where == "at the second try", OSError)

    async def order(job: Job):
        async def refund():
            await job.step("refund", pay_back, "refund")

        try:
            await ship_all(job, ship, join, items=items)
        except Exception as error:
            if where == "in a branch":
                await job.spawn("undo", refund)
            else:
                await refund()
            raise RuntimeError("no order") from error

    assert_only_refunded(stage.play(order))


def test_a_refund_for_a_member_of_an_exception_group_counts(stage, ship):
    async def order(job: Job):
        branches = [job.spawn("parcel", job.step, "ship", ship, parcel, limit=1) for parcel in "abc"]
        ends = await job.wait_all(branches, return_exceptions=True)
        try:
            if errors := [end for end in ends if isinstance(end, Exception)]:
                raise ExceptionGroup("not shipped", errors)
        except* ValueError:
            await job.step("refund", stage.do, "refund")
            raise

    assert_only_refunded(stage.play(order))


def test_a_thread_does_not_ship_after_the_refund(stage, ship):
    def order(job: Job):
        try:
            job.wait_all([job.spawn("parcel", job.step, "ship", ship, parcel, limit=1) for parcel in "abc"])
        except ValueError:
            job.step("refund", stage.do, "refund")
            raise

    assert_only_refunded(stage.play(order))


def test_a_step_that_timed_out_does_not_ship_after_the_refund(stage):
    async def order(job: Job):
        try:
            await ship_all_in_time(job, stage)
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
            raise

    stage.play(order).error("handled")
    assert [one for one in stage.effects if one in ("a", "refund")] == ["refund"]


def test_the_steps_of_an_independent_branch_do_not_prevent_the_retry(stage, ship):
    async def order(job: Job):
        async def tell():
            await job.sleep("later", 0)
            for word in ("ask", "tell"):
                await job.step(word, stage.do, word)

        both = [job.spawn("all", ship_all, job, ship, "collected"), job.spawn("tell", tell)]
        for end in await job.wait_all(both, return_exceptions=True):
            if end is not None:
                raise end

    assert sorted(stage.play(order).done()) == ["a", "a failed", "ask", "b", "c", "tell"]


@pytest.mark.parametrize("join", JOINS)
def test_an_error_that_is_only_logged_is_retried(stage, ship, join):
    async def order(job: Job):
        try:
            await ship_all(job, ship, join)
        except Exception:
            await asyncio.to_thread(stage.do, "logged")
            raise

    assert sorted(stage.play(order).done()) == ["a", "a failed", "b", "c", "logged"]


def test_a_replay_runs_as_many_branches_at_once_as_the_first_run(stage):
    async def crawl(job: Job):
        all_in = asyncio.Barrier(3)

        async def one(page):
            await asyncio.wait_for(all_in.wait(), 30)
            await job.step("save", stage.do, page)

        await job.wait_all([job.spawn("page", one, page, limit=3) for page in range(6)])
        await job.sleep("rest", DAY)

    assert sorted(stage.play(crawl).done()) == list("012345")


def test_threads_take_their_turns_in_the_same_order_in_each_run(stage):
    def bill(job: Job):
        total = [0]

        def one(who, amount):
            total[0] = job.step("add", lambda old: stage.do(who) and old + amount, total[0])

        both = turned(job, [("ann", 1), ("bob", 10)], [("bob", 10), ("ann", 1)])
        job.wait_all([job.spawn("one", one, who, amount, item=who, limit=1) for who, amount in both])
        job.sleep("rest", DAY)
        return total[0]

    assert (stage.play(bill).result, stage.effects) == (11, ["ann", "bob"])
